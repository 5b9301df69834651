x-swarmd-defaults:                # options for every service
  sandbox: true                   # a read-only system, without other services' files
  private_network: true           # only this stack can connect, by service name
  secret_env: {PGPASSWORD: db-password}

x-client: &client                 # `<<: *client` includes these settings
  image: host                     # run directly on the server, without a container
  user: shop
  environment: &database {PGHOST: db, PGUSER: shop, PGDATABASE: shop, PGCONNECT_TIMEOUT: "3"}

x-job: &job
  mode: replicated-job
  restart_policy: {condition: on-failure, max_attempts: 3}

services:
  db:
    image: host
    user: shop
    command: sh start.sh
    healthcheck:
      test: pg_isready
      interval: 5s
      start_period: 10m           # time to recover after a power cut
    stop_signal: SIGINT           # after SIGTERM, PostgreSQL would wait for its clients
    stop_grace_period: 2m
    x-swarmd:
      artifact: ./postgres
      data_directory: true        # outlives updates and reboots

  migrate:
    <<: *client
    command: alembic upgrade head
    depends_on: {db: {condition: service_healthy}}
    deploy: *job
    x-swarmd:
      artifact: ./app             # uploaded at each deployment

  web:
    <<: *client
    command: gunicorn --bind 0.0.0.0:80 --threads 4 --access-logfile - --forwarded-allow-ips * shop:app
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {interval: 5s, timeout: 5s}
    stop_grace_period: 35s        # gunicorn gives open requests 30 seconds
    deploy: {replicas: 2}
    x-swarmd:
      artifact: ./app
      domains: [shop.localhost]   # served over HTTPS
      health_http: /up
      health_action: withdraw     # /up needs the database, which a restart of web cannot repair

  backup:
    <<: *client
    command: bash backup.sh
    environment:
      <<: *database
      # Keeps apart the backups of stacks that share a repository.
      STACK: '{{index .Service.Labels "com.docker.stack.namespace"}}'
    depends_on: {db: {condition: service_healthy}}
    deploy: *job
    x-swarmd:
      artifact: ./backup
      secret_env_file: restic
      schedule: 0 3 * * *         # at 03:00 in the server's time zone
      schedule_timeout: 6h        # a run that hangs would block the later ones

# These are created on the server, so their values are not in the repository or in CI's settings.
secrets:
  db-password: {external: true, name: shop-db}
  restic: {external: true, name: shop-restic}
