# Lists are unsorted and values are empty or zero on purpose: clients disagree about those.
version: "3.9"
services:
  plain:
    image: busybox
    command: [sleep, "1000"]
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.role==manager]}}
  process:
    image: host
    command: sleep 1000
    secrets: [b, a]
    configs: [{source: b, target: c}]
    networks: [front, back]
    ports: ["7002:70", "7001:71"]
  local-process: {image: host, command: sleep 1000, networks: [outside]}
  local: {image: "docker.io/library/busybox", networks: [outside], deploy: {replicas: 0}}
  full:
    image: library/busybox:1
    entrypoint: sh -c
    command: echo "a b" 'c'
    hostname: full
    user: "1:2"
    working_dir: /srv
    init: false
    tty: true
    stdin_open: true
    read_only: true
    isolation: default
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    environment: {Z: 1, A1: x, A: "", UNSET: }
    labels: [b=1, a]
    extra_hosts: {z: 192.0.2.1, a: 192.0.2.9, m: "2001:db8::1"}
    dns: [192.0.2.2, 192.0.2.1]
    dns_search: example.test
    sysctls: {net.core.somaxconn: 100}
    cap_add: [sys_time, NET_ADMIN]
    cap_drop: [ALL, NET_ADMIN]
    ulimits: {nproc: 100, nofile: {soft: 1, hard: 2}}
    healthcheck: {test: "true", interval: 5s, timeout: 0s, retries: 2}
    logging: {driver: json-file, options: {max-file: 3, max-size: 1m}}
    secrets: [b, {source: a, target: z, uid: "5", mode: 0400}, {source: a, target: x}]
    configs: [b, {source: a, target: /etc/a}]
    networks: {front: {aliases: [z, full, a]}, back: }
    ports: ["8002:80", "8001:81/udp", "90", "8010-8011:10-11", {target: 5, published: 6, mode: host}]
    volumes:
      - data:/z:nocopy
      - nfs:/nfs
      - shared:/shared:ro
      - named:/named
      - /anonymous
      - ./:/project
      - /srv/:/slash/
      - /srv:/cached:cached
      - /srv:/relabeled:z
      - /srv:/slave:ro,rslave
      - {type: bind, source: /srv, target: /long, consistency: cached}
      - {type: tmpfs, target: /a, tmpfs: {size: 1000}}
      - {type: tmpfs, target: /b}
    deploy:
      replicas: 0
      endpoint_mode: vip
      labels: {x: z}
      resources:
        limits: {cpus: "0.33", memory: 1.5G, pids: 10}
        reservations:
          memory: 20M
          generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}]
      restart_policy: {condition: on-failure, delay: 0s, max_attempts: 3, window: 0s}
      update_config: {order: start-first, max_failure_ratio: 0.3, monitor: 1s}
      rollback_config: {parallelism: 0, delay: 1s, failure_action: continue}
      placement:
        constraints: [node.role == manager, node.labels.zone==a]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 2
  empty:
    image: busybox:latest
    command: []
    healthcheck: {}
    logging: {}
    dns: []
    deploy:
      replicas: 0
      resources: {limits: {}, reservations: {}}
      restart_policy: {}
      update_config: {}
      placement: {}
  legacy:
    image: busybox@sha256:0000000000000000000000000000000000000000000000000000000000000000
    restart: on-failure:3
    healthcheck: {disable: true}
    deploy: {replicas: 0, endpoint_mode: dnsrr, resources: {limits: {pids: 5}}}
  everywhere:
    image: host
    command: sleep 1000
    restart: always
    deploy: {mode: global}
networks:
  front: {attachable: true, labels: {a: b}, driver_opts: {unknown: "1"}}
  back: {internal: true, ipam: {driver: default, config: [{subnet: 10.77.0.0/24}]}}
  outside: {external: true, name: host}
volumes:
  data: {labels: {a: b}}
  nfs: {driver_opts: {type: nfs}}
  shared: {external: true}
  named: {name: other, driver: local}
secrets: {a: {file: ./many_options.yml}, b: {file: ./many_options.yml}}
configs: {a: {file: ./many_options.yml}, b: {file: ./many_options.yml}}
