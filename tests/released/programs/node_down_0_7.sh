# releases: 6604ffb
# cluster: without node 3
# The cluster cannot spare a second node.
. "$(dirname "$0")/cases.sh"

eventually 10 penstock cluster restart-check 1
