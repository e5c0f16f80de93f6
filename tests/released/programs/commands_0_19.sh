# releases: 6604ffb
# Exit codes and output of the commands that encode, declare columns, name losses, and format a node.
. "$(dirname "$0")/cases.sh"
topic=typed-$$

# With --encode, a line that does not fit is malformed, and those before it are sent. Plain text needs an option.
echo '{"type": "record", "name": "Item", "fields": [{"name": "price", "type": "string"}]}' >item.avsc
exits 0 penstock topic create "$topic"
exits 0 penstock schema register item.avsc --subject "$topic-value"
printf '{"price": "96.00"}\n{"colour": "red"}\n' | exits 1 penstock produce "$topic" --encode
echo plain | exits 1 penstock produce "$topic"
echo plain | exits 0 penstock produce "$topic" --no-encode
exits 0 penstock consume "$topic" --group "$topic" --from-beginning --max-records 1 --decode
shows '^\{"price": ?"96.00"\}$'

# A declared column is there although no record has it.
exits 0 penstock consume "$topic" --column shipped=date --output typed.parquet
grep -aq shipped typed.parquet || { echo "FAILED: the file lacks the column"; exit 1; }
exits 2 penstock consume "$topic" --column price=money --output wrong.parquet

# A dry run names who would lose something. The terminal would answer a question with no.
exits 0 penstock topic trim "$topic" --before 2 --dry-run --format json
shows '"loses": "unread_records"'
shows '"at_most": 1\b'
exits 0 penstock topic delete "$topic" --dry-run --format json
shows '"affected": \{'
shows '"loses": "unread_records"'

exits 0 penstockd format --data-dir data --node-id 1 --cluster-id other --new-cluster --administrator ada --token-only
shows '^penstock_[^ ]+$'
printed "$(head -n 1 out)"
