# releases: ab8de40
# today: PENSTOCK_COMPAT=0.12
# A script cuts columns out of the list of nodes by their numbers.
. "$(dirname "$0")/cases.sh"

exits 0 penstock broker list --format tsv
shows "$(printf 'capacity_bytes\tfree_bytes(\tcommit|$)')"
