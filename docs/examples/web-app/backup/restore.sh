# Replace the contents of the database with the latest backup, or with the snapshot ID in $1.
# Nothing changes unless the whole dump is read, because COMMIT comes last.
set -euo pipefail
{
  echo 'BEGIN; DROP OWNED BY shop;'
  restic dump --no-cache --tag db "${1:-latest}" shop.sql
  echo 'COMMIT;'
} | psql --quiet --output /dev/null --set ON_ERROR_STOP=1
