# Start PostgreSQL. At the first start, create the user and the database "shop".
set -eu
PATH=/usr/lib/postgresql/17/bin:$PATH
cd "$DATA_DIRECTORY"

if [ ! -d pg ]; then
  # Use another name until it is complete, so that an interrupted first start begins again.
  rm -rf new
  # The Unix socket needs no password, because it exists only inside this service's sandbox.
  initdb --encoding UTF8 --username postgres --auth-local trust --auth-host scram-sha-256 new
  echo 'host shop shop all scram-sha-256' >>new/pg_hba.conf
  printf "CREATE USER shop PASSWORD '%s'\nCREATE DATABASE shop OWNER shop\n" "$PGPASSWORD" |
    postgres --single -D new -c exit_on_error=on postgres
  mv new pg
  sync .
fi

exec postgres -D pg -h 0.0.0.0
