# releases: 6604ffb
# cluster: alone
# The check of health passes when all replicas are in sync.
. "$(dirname "$0")/cases.sh"

eventually 0 penstock cluster health --format json
shows '"healthy": true'
