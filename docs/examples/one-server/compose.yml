# Settings that the programs below share. `<<: *name` includes them.
x-options: &options
  sandbox: true                   # a read-only system, without other programs' files
  secret_env: {REDIS_PASSWORD: redis-password}

x-code: &code
  <<: *options
  artifact: ./app                 # copied at each deployment, so that a rollback can restore it

x-app: &app
  image: host                     # run directly on the server, without a container
  network_mode: host              # the programs reach each other at localhost
  user: www-data
  environment:
    GREETING: Welcome
    REDIS_HOST: localhost
    PYTHONUNBUFFERED: "1"         # write output to the log at once
  depends_on: {redis: {condition: service_healthy}}    # also keeps them on the server of Redis

services:
  redis:
    image: host
    network_mode: host
    user: redis
    command:                      # $$ passes a $ to the shell
      - sh
      - -c
      - exec redis-server --bind 127.0.0.1 --appendonly yes --dir "$$DATA_DIRECTORY"
        --requirepass "$$REDIS_PASSWORD"
    stop_grace_period: 1m         # time to save the data
    x-swarmd:
      <<: *options
      data_directory: true        # outlives updates and reboots
      health_tcp: 6379

  web:
    <<: *app
    command: gunicorn --threads 4 --access-logfile - shop:app
    ports: ["8000:80"]            # port 8000 is forwarded to the healthy copies
    healthcheck: {interval: 10s, timeout: 5s}
    stop_grace_period: 35s        # gunicorn gives open requests 30 seconds
    x-swarmd:
      <<: *code
      auto_port: true             # each copy gets its own $PORT, on which gunicorn listens
      health_http: /up
    deploy:
      replicas: 2
      update_config: {order: start-first}       # stop the old copy once the new one is healthy
      rollback_config: {order: start-first}

  worker:
    <<: *app
    command: rq worker --config shop
    stop_grace_period: 5m         # longer than the longest job, which RQ finishes before it exits
    x-swarmd: *code
    deploy:
      replicas: 2
      update_config: {order: start-first}       # keep working while an old copy finishes its job
      rollback_config: {order: start-first}

  report:
    <<: *app
    command: flask --app shop report
    x-swarmd:
      <<: *code
      schedule: "* * * * *"       # cron syntax, in UTC: every minute
      schedule_timeout: 10m       # a run that hangs would block the later ones
    deploy:
      mode: replicated-job
      restart_policy: {condition: none}         # after a failure, wait for the next run

secrets:
  redis-password: {file: ./redis-password}
