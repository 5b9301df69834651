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

# End the sessions of a client that has lost power within a minute, which releases their locks.
exec postgres -D pg -h 0.0.0.0 \
  -c tcp_keepalives_idle=20 -c tcp_keepalives_interval=5 -c tcp_keepalives_count=4 \
  -c tcp_user_timeout=40s -c client_connection_check_interval=5s
