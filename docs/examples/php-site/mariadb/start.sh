# Start MariaDB. At the first start, create the database "shop".
set -eu
PATH=$PATH:/usr/sbin
cd "$DATA_DIRECTORY"

if [ ! -d mysql ]; then
  # Use another name until it is complete, so that an interrupted first start begins again.
  rm -rf new
  # root needs no password, because it can connect only from inside this service's sandbox.
  mariadb-install-db --no-defaults --datadir="$PWD/new" --skip-test-db --skip-name-resolve \
    --auth-root-authentication-method=normal >/dev/null
  mv new mysql
  sync .
fi

cat >/tmp/init.sql <<SQL
CREATE DATABASE IF NOT EXISTS shop CHARACTER SET utf8mb4;
CREATE OR REPLACE USER shop IDENTIFIED BY '$DB_PASSWORD';
GRANT ALL ON shop.* TO shop;
SQL
exec mariadbd --no-defaults --datadir="$PWD/mysql" --socket=/tmp/mysql.sock \
  --skip-name-resolve --init-file=/tmp/init.sql
