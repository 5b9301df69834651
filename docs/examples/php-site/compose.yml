x-swarmd-defaults:                # options for every service
  sandbox: true                   # a read-only system, with a private /tmp
  private_network: true           # only this stack can connect, by service name
  secret_env: {DB_PASSWORD: db-password}

services:
  db:
    image: host                   # run directly on the server, without a container
    user: mysql
    command: sh start.sh
    healthcheck:
      test: mariadb-admin --no-defaults --socket=/tmp/mysql.sock --user=root ping
      interval: 5s
      start_period: 10m           # time to recover after a power cut
    stop_grace_period: 2m
    x-swarmd:
      artifact: ./mariadb
      data_directory: true        # outlives updates and reboots

  web:
    image: host
    user: www-data
    command: sh start.sh          # php-fpm, and an nginx that translates HTTP for it
    depends_on: {db: {condition: service_healthy}}
    healthcheck: {interval: 5s, timeout: 5s}
    deploy:
      update_config: {order: start-first}   # the old release serves until the new one is healthy
    x-swarmd:
      artifact: ./app
      artifact_setup: ln -sT /tmp/data/uploads public/uploads
      data_name: files            # uploads and sessions
      shared_data: true           # both releases can use the data at the same time
      domains: [shop.localhost]
      health_http: /up

secrets:
  db-password: {external: true, name: shop-db}
