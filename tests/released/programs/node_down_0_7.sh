# releases: 3dee5da ab8de40 11d6817 3a1e8e4 bfca847 f43eb76
# cluster: without node 3
# The cluster cannot spare a second node.
. "$(dirname "$0")/cases.sh"

eventually 10 penstock cluster restart-check 1
