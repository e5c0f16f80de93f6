# releases: 6604ffb
# cluster: alone
# A yes is a reservation, so that two scripts never stop two nodes.
. "$(dirname "$0")/cases.sh"

eventually 0 penstock cluster restart-check 2 --dry-run
eventually 0 penstock cluster restart-check 1
exits 10 penstock cluster restart-check 2
exits 10 penstock cluster restart-check 1
exits 0 penstock cluster restart-check 1 --release
