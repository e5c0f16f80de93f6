# releases: 6604ffb
# An operator sets the group back, and runs the nightly job by hand.
set -e
penstock group seek "$TOPIC" --to earliest --yes
exec python "$(dirname "$0")/nightly_by_lag.py"
