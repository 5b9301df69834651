# Settings that the services below share. `<<: *name` includes them.
x-container: &container
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  secrets: [redis-password]       # the file /run/secrets/redis-password
  logging:                        # Docker Engine does not limit its default logs
    driver: local

services:
  web:
    <<: *container
    image: localhost/visits:${TAG:?set it to the tag that you built}
    user: nobody
    environment: {HOME: /tmp}
    tmpfs: [/tmp]                 # gunicorn needs a writable directory
    ports: ["8000:8000"]          # port 8000 is forwarded to the healthy containers
    depends_on: {redis: {condition: service_healthy}}
    healthcheck: {interval: 10s, timeout: 5s}
    stop_grace_period: 35s        # gunicorn gives open requests 30 seconds
    x-swarmd:
      health_http: /up            # swarmd sends the request, so the image needs no curl
    deploy: {replicas: 2}

  redis:                          # publishes no port, so only this stack can connect
    <<: *container
    image: redis:8
    user: redis
    command:                      # $$ passes a $ to the shell
      - sh
      - -c
      - exec redis-server --appendonly yes --requirepass "$$(cat /run/secrets/redis-password)"
    volumes: [data:/data]
    stop_grace_period: 1m         # time to save the data
    x-swarmd: {health_tcp: 6379}

volumes:
  data:

secrets:
  redis-password: {file: ./redis-password}
