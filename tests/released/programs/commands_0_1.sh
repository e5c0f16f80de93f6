# releases: 6604ffb
# Exit codes, defaults and output of the commands for topics, records and groups.
. "$(dirname "$0")/cases.sh"
topic=orders-$$

exits 0 penstock topic create "$topic" --format json
shows '"min_insync_replicas": 2'
exits 1 penstock topic create "$topic" --format json
shows '"error": \{'
shows '"reason": "TOPIC_EXISTS"'
exits 0 penstock topic create "$topic" --if-not-exists
exits 2 penstock topic create "$topic" --colour red

# Each line is a value. A group begins at its offsets, and commits what it has printed.
printf 'a\tb\nc\n' | exits 0 penstock produce "$topic"
echo lost | exits 1 penstock produce "$topic-none"
exits 0 penstock consume "$topic" --exit-at-end
printed "$(printf 'a\tb\nc')"
exits 0 penstock consume "$topic" --group "$topic" --from-beginning --max-records 1
printed "$(printf 'a\tb')"
exits 0 penstock consume "$topic" --group "$topic" --from-beginning --max-records 1
printed c

# Without a terminal, a deletion needs --yes. One item that fails is a failure, and the others are done.
exits 2 penstock topic delete "$topic" </dev/null
exits 1 penstock topic delete "$topic-none" "$topic" --yes
shows "$topic deleted"
exits 1 penstock topic list --bootstrap-server "$NOWHERE" --timeout 1

echo 'colour = "red"' >node.toml
exits 2 penstockd start --config node.toml
