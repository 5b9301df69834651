x-swarmd-defaults:                # options for every program that does not set them itself
  artifact: ./app                 # copied at each deployment, so that a rollback can restore it
  sandbox: true                   # a read-only system, without other programs' files
  secret_env: {REDIS_PASSWORD: redis-password}

x-app: &app                       # `<<: *app` includes these settings
  image: host                     # run directly on the server, without a container
  network_mode: host              # the programs reach each other at localhost
  user: www-data
  environment:
    GREETING: Welcome
    REDIS_HOST: localhost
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
      artifact: ""                # Redis does not restart with each release
      data_directory: true        # outlives updates and reboots
      health_tcp: 6379

  web:
    <<: *app
    command: gunicorn --threads 4 --access-logfile - shop:app
    ports: ["8000:80"]            # port 8000 is forwarded to the healthy copies
    healthcheck: {interval: 10s, timeout: 5s}
    stop_grace_period: 35s        # gunicorn gives open requests 30 seconds
    x-swarmd:
      auto_port: true             # each copy gets its own $PORT, on which gunicorn listens
      health_http: /up
    deploy: {replicas: 2}

  worker:
    <<: *app
    command: rq worker --config shop
    stop_grace_period: 5m         # longer than the longest job, which RQ finishes before it exits
    deploy:
      replicas: 2
      update_config: {order: start-first}       # keep working while an old copy finishes its job

  report:
    <<: *app
    command: flask --app shop report
    x-swarmd:
      schedule: "* * * * *"       # cron syntax: every minute
      schedule_timeout: 10m       # a run that hangs would block the later ones
    deploy:
      mode: replicated-job

secrets:
  redis-password: {file: ./redis-password}
