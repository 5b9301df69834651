# An application, of which `deploy` creates one release after another.
x-code: &code
  artifact: /srv/$STACK
  artifact_setup: cp version built

services:
  migrate:
    image: host
    network_mode: host
    command: [cat, built]
    x-swarmd: *code
    deploy: {mode: replicated-job}
  web:
    image: host
    command: [sh, serve]
    ports: ["$PUBLISHED:80"]
    secrets: [key]
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {interval: 5s}
    x-swarmd: {<<: *code, auto_port: true, health_http: /built}
    deploy:
      update_config: {order: start-first, monitor: 1s}
      rollback_config: {order: start-first, monitor: 1s}

secrets:
  key: {file: /srv/$STACK/key}
