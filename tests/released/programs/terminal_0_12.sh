# releases: 6604ffb
# A script that was started on a terminal meets no question where 0.12 had none, unless it deletes unread records.
. "$(dirname "$0")/cases.sh"
topic=purge-$$

exits 0 penstock topic create "$topic"
seq 2000 | exits 0 penstock produce "$topic"
exits 0 penstock queue create "$topic" --dead-letter-topic sample
exits 0 penstock queue alter "$topic" --dead-letter-topic "$topic"
exits 0 penstock topic alter "$topic" --config retention_ms=1 --yes --format json
shows '"retention_ms": 1,'
