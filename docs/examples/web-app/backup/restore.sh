# Replace the contents of the database with this stack's latest backup, or with the snapshot ID in $1.
set -euo pipefail
snapshot=${1:-latest}
[ "$snapshot" != latest ] || set -- --host "${STACK:?}" --tag db latest
listing=$(restic snapshots --no-cache --json "$@")
if ! id=$(grep -oP '"id":"\K\w+' <<<"$listing"); then
  echo "no backup \"$snapshot\" for stack $STACK: pass an ID from \`restic snapshots\`" >&2
  exit 1
fi
echo "Restoring this backup into stack $STACK (Host is the stack that saved it):"
restic snapshots --no-cache --compact "$id"

# Nothing changes unless the whole dump is read, because COMMIT comes last.
{
  echo 'BEGIN; DROP OWNED BY shop;'
  restic dump --no-cache "$id" shop.sql
  echo 'COMMIT;'
} | psql --quiet --output /dev/null --set ON_ERROR_STOP=1
echo "Restored backup ${id:0:8}."
