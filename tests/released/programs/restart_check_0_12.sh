# releases: ab8de40
# today: PENSTOCK_COMPAT=0.12
# cluster: alone
# A script asks for all nodes before it begins. A reservation would outlast the minute for which each is repeated.
. "$(dirname "$0")/cases.sh"

for node in 1 2 3 1; do
    eventually 0 penstock cluster restart-check "$node"
done
