# releases: 6604ffb
# Exit codes of the commands for queues and mirrors.
. "$(dirname "$0")/cases.sh"
topic=sample

exits 0 penstock consume "$topic" --queue "$topic" --exit-at-end
printed record
exits 1 penstock queue create "$topic" --format json
shows '"reason": "QUEUE_EXISTS"'

# A mirror that a later one replaces exits with 11, and one that is stopped with 0.
set -- mirror run --from "$PENSTOCK_BOOTSTRAP" --rename "$topic=$topic-copy" --no-groups --no-schemas
penstock "$@" &
first=$!
exits 0 penstock mirror status "$topic-copy" --wait
penstock "$@" &
second=$!
exits 11 wait "$first"
kill "$second"
exits 0 wait "$second"
