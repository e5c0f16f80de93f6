# releases: 6604ffb
# Exit codes and output of the commands that encode CSV, delete offsets, and choose or keep backups by time.
. "$(dirname "$0")/cases.sh"
topic=cells-$$

# Each cell is read by its field's type. One that does not fit is named, and the rows before it are sent.
echo '{"type": "record", "name": "Row", "fields": [{"name": "zip", "type": "string"}, {"name": "count", "type": "int"}]}' >row.avsc
exits 0 penstock topic create "$topic" --partitions 1
exits 0 penstock schema register row.avsc --subject "$topic-value"
printf 'zip,count\n01234,7\n01234,many\n' | exits 1 penstock produce "$topic" --input csv --encode 2>errors
grep -q count errors || { cat errors; echo "FAILED: the cell is not named"; exit 1; }
exits 0 penstock consume "$topic" --group "$topic" --from-beginning --max-records 1 --decode
shows '^\{"zip": ?"01234", ?"count": ?7\}$'

# The terminal answers the question with no, so the offset is there until --yes.
exits 1 penstock group delete-offsets "$topic" --topic "$topic"
exits 0 penstock group --delete-offsets --group "$topic" --topic "$topic:0" --yes --format json
shows '"former_offset": 1\b'

# No backup is two hours old.
exits 0 penstock backup create backups --topics "$topic" --keep 1 --keep-hours 24
exits 1 penstock backup restore backups --before -2h --rename "$topic=$topic-copy"
exits 0 penstock backup verify backups --before 2200-01-01T00:00Z
exits 2 penstock backup verify backups --before soon
