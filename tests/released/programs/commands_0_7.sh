# releases: 6604ffb
# Exit codes of the commands for schemas and backups.
. "$(dirname "$0")/cases.sh"
topic=ledger

echo '"string"' >text.avsc
echo '"long"' >number.avsc
exits 0 penstock schema register text.avsc --subject "$topic"
exits 1 penstock schema check number.avsc --subject "$topic" --format json
shows '"compatible": false'

exits 0 penstock backup create backups --topics "$topic"
exits 1 penstock backup restore backups --topics "$topic"
exits 0 penstock backup restore backups --rename "$topic=$topic-whole"
rm -r backups/segments/*
exits 1 penstock backup verify backups
exits 10 penstock backup restore backups --rename "$topic=$topic-damaged" --skip-damaged
