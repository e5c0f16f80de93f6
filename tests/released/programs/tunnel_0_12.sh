# releases: 6604ffb
# cluster: alone
# The check of health passes where only one node can be reached, as through a tunnel.
. "$(dirname "$0")/cases.sh"
IFS=, read -r first second third <<END
$PENSTOCK_BOOTSTRAP
END

eventually 0 penstock cluster health --bootstrap-server "$first" --address-map "$second=$NOWHERE,$third=$NOWHERE"
