# releases: 6604ffb
# cluster: without node 3
# The check of health fails while replicas are missing.
. "$(dirname "$0")/cases.sh"

eventually 10 penstock cluster health --format json
shows '"healthy": false'
