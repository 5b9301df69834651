"""A sample stack of dependent host processes and a job that runs every five seconds.

Replace MARKS with a directory in which the services can write marker files.
"""

SHOP = """
services:
  db:
    image: host
    command: [sh, -c, "touch MARKS/db; exec sleep 10000"]
    healthcheck: {test: test -e MARKS/db, interval: 1s}
  migrate:
    image: host
    command: [sh, -c, "test -e MARKS/db && echo done >>MARKS/migrated"]
    depends_on: {db: {condition: service_healthy}}
    deploy: {mode: replicated-job, restart_policy: {condition: on-failure}}
  web:
    image: host
    command: [sh, -c, "test -e MARKS/migrated && exec sleep 10000"]
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
    deploy: {replicas: 2}
  nightly:
    image: host
    command: [sh, -c, "date +%s >>MARKS/nights"]
    deploy:
      mode: replicated-job
      labels: {swarmd.cron: "*/5 * * * * *"}
      restart_policy: {condition: none}
"""
