# The programs that cause events by themselves. Each appends a line for each event to a file in
# /run/events. The replicas and schedules give a year's events in about 50 minutes, or
# later on a busy machine.
x-host: &host {image: host, network_mode: host}
x-worker: &worker
  <<: *host
  x-swarmd: {min_uptime: 1s}
x-job: &job
  <<: *host
  command: [sh, -c, echo done; echo 1 >>/run/events/scheduled-runs]
  x-swarmd: {schedule: "@every 2s"}
  deploy: {mode: replicated-job, restart_policy: {condition: none}}

services:
  worker:
    <<: *worker
    command: [sh, -c, echo working; sleep 1.3; echo 1 >>/run/events/exits]
    deploy: {replicas: 15}
  crasher:
    <<: *worker
    command: [sh, -c, sleep 1.3; echo failed >&2; echo 1 >>/run/events/exits; exit 1]
    deploy: {replicas: 5}
  killed: # leaves a child behind
    <<: *worker
    command: [sh, -c, sleep 1d & sleep 1.3; echo 1 >>/run/events/exits; kill -KILL $$$$]
    deploy: {replicas: 3}
  sandboxed:
    <<: *host
    command: [sh, -c, sleep 5; echo 1 >>"$$RUNTIME_DIRECTORY/file"]
    user: www-data
    x-swarmd: {min_uptime: 1s, sandbox: true, runtime_directory: sandboxed}
  batch:
    <<: *worker
    command: [sh, -c, sh /srv/load/write 1; sleep 1.3; echo 1 >>/run/events/exits]
  writer:
    <<: *host
    command: [sh, -c, while sleep 2; do sh /srv/load/write 5; done]
  broken:
    <<: *host
    command: [sh, -c, echo no database; echo 1 >>/run/events/exits; exit 1]
  unhealthy:
    <<: *host
    command: [sh, -c, "touch /run/healthy; sleep 20; rm /run/healthy; exec sleep 1d"]
    healthcheck: {test: [CMD, test, -e, /run/healthy], interval: 2s}

  job1: *job
  job2: *job
  job3: *job
  job4: *job
  job5: *job
  job6: *job
  failing-job:
    <<: *job
    command: [sh, -c, echo failed; echo 1 >>/run/events/scheduled-runs; exit 1]
  unreliable-job:
    <<: *job
    command: [sh, -c, echo 1 >>/run/events/scheduled-runs; exit $$(($$$$ % 2))]
    x-swarmd: {schedule: "@every 10s", schedule_on_failure: "true"}
