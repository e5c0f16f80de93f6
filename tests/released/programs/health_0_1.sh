# releases: ae17428 3dee5da ab8de40 11d6817 3a1e8e4 bfca847 f43eb76
# cluster: alone
# The check of health passes when all replicas are in sync.
. "$(dirname "$0")/cases.sh"

eventually 0 penstock cluster health --format json
shows '"healthy": true'
