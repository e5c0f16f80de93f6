# releases: 6604ffb
# Exit codes and output of the commands for quotas of prefixes, priorities, sizes, and times and numbers in CSV.
. "$(dirname "$0")/cases.sh"
topic=team-$$.cells

# A prefix at its quota cannot grow. Removing a quota that is not there fails.
exits 0 penstock quota set stored_bytes=200G partitions=1 --prefix "team-$$."
exits 0 penstock topic create "$topic" --partitions 1
exits 1 penstock topic create "$topic-more" --partitions 1
exits 0 penstock quota list --format tsv
shows "stored_bytes.200000000000.team-$$\\."
exits 0 penstock quota remove --prefix "team-$$."
exits 1 penstock quota remove --prefix "team-$$."

# A time is cut to its field's unit. One with two meanings is refused, and so is 1.234 beside a comma.
cat >row.avsc <<'END'
{"type": "record", "name": "Row", "fields": [
  {"name": "price", "type": "double"}, {"name": "paid", "type": {"type": "long", "logicalType": "timestamp-millis"}}]}
END
exits 0 penstock schema register row.avsc --subject "$topic-value"
encode() { printf 'price;paid\n%b\n' "$1" | penstock produce "$topic" --input csv --encode --decimal-comma 2>errors; }
exits 0 encode '1.234,50;2026/1/31 2:30 PM\n19,99;2026-01-31 14:30:00.2501 CET\n1;2026-01-31 14:30:00.2501'
exits 1 encode '1;2026-01-31 14.30'
exits 1 encode '1.234;2026-01-31'
exits 0 penstock consume "$topic" --from-beginning --exit-at-end --decode
shows '"price": ?1234\.5, ?"paid": ?"2026-01-31T14:30:00'
shows '"price": ?19\.99, ?"paid": ?"2026-01-31T13:30:00\.250'

# The bytes are the seventh and last column.
exits 0 penstock topic list --format tsv
shows '^([^[:space:]]+[[:space:]]){6}stored_bytes$'
shows "^${topic}[[:space:]].*[[:space:]][1-9][0-9]*\$"

# A change keeps the priorities that it does not name, and 0 removes one.
exits 0 penstock queue create "$topic" --topic "$topic" --priority "$topic=10" --priority former=-1
exits 0 penstock queue alter "$topic" --priority former=0 --lower-priority-percent 5 --include-priority-topics
exits 2 penstock queue alter "$topic" --lower-priority-percent 51
exits 0 penstock queue describe "$topic" --format json
shows '"priorities": \['
shows "\"$topic\": 10"
! grep former out

# Users are not copied from Kafka.
exits 2 penstock mirror run --users --from-kafka "$NOWHERE" --dry-run
