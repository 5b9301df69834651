"""Two deployers run one Compose file, with PostgreSQL and Redis, on the same two nodes."""

import contextlib
import subprocess
from pathlib import Path

import pytest

from tests.integration.networks.cluster import connects
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.nodes.unix_users import User, open_to_users

TEAMS = {"shop": ("games", 8000), "blog": ("mail", 9000)}
COMPOSE = """
x-confined: &confined {sandbox: true, private_network: true}
x-common: &common
  image: host
  user: $USER
  environment: {PATH: "$POSTGRESQL:/usr/bin", PGHOST: db, PGUSER: postgres}

services:
  db:
    <<: *common
    x-swarmd: {<<: *confined, data_directory: true, health_tcp: 5432}
    command:
      - sh
      - -ec
      - |
        cd "$$DATA_DIRECTORY"
        initdb --no-sync --username postgres pg
        echo 'host all all all trust' >> pg/pg_hba.conf
        exec postgres -D pg -h 0.0.0.0 -k /tmp
    healthcheck: {interval: 200ms, start_period: 2m}
    stop_signal: SIGINT
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 100ms}}
  cache:
    <<: *common
    x-swarmd: *confined
    command: redis-server --protected-mode no --save ""
    deploy: {placement: {constraints: [node.role==manager]}, update_config: {monitor: 100ms}}
  web:
    <<: *common
    x-swarmd: *confined
    command: sh -c 'cd /tmp; echo $USER >index.html; exec busybox httpd -f -p 80'
    ports: ["$PORT:80"]
    deploy: {mode: global, update_config: {monitor: 100ms}}
"""
SCAN = """
for target; do busybox nc -w 2 ${target%:*} ${target#*:} -e true && echo $target & done
wait
"""
HOST_PORT = 7000


@pytest.fixture(scope="module")
def nodes():
    with lan() as net, contextlib.ExitStack() as stack:
        nodes = [
            stack.enter_context(
                NetNode(net.host(), "--networks=auto", "--engine-addr=supervisor://")
            )
            for _ in range(2)
        ]
        for node in nodes:
            open_to_users(node)
            listen = ("busybox", "httpd", "-f", "-h", "/dev/shm", f"-p127.0.0.1:{HOST_PORT}")
            listener = stack.enter_context(subprocess.Popen(node.host.enter(*listen)))
            stack.callback(listener.kill)
        nodes[0].options += (f"--advertise-remote-api={nodes[0].host.address}",)
        nodes[0].run()
        nodes[1].join(nodes[0].address, nodes[0].worker_token)
        yield nodes


@pytest.fixture(scope="module")
def teams(nodes):
    postgresql = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
    if postgresql is None:
        pytest.skip("not installed: postgresql")
    file, users = nodes[0].root / "compose.yml", {}
    file.write_text(COMPOSE)
    for stack, (name, port) in TEAMS.items():
        flags = (f"--stack={stack}", f"--run-as={name}", f"--port={port}", "--private-network")
        user = users[stack] = User(nodes[0], name).grant("deployer", *flags)
        nodes[0].environment |= {"POSTGRESQL": str(postgresql), "PORT": str(port)}
        user.output("stack", "deploy", "-c", str(file), stack)
    return users


def tasks_of(node, service):
    return [task for task in node.tasks() if task.service_annotations.name == service]


def test_each_stack_reaches_its_own_servers(nodes, teams):
    write = "redis-cli -h cache set team $0; psql -c \"CREATE TABLE t AS SELECT '$0' AS team\""
    read = "redis-cli -h cache get team; psql -Atc 'SELECT team FROM t'"
    for stack, user in teams.items():
        user.output("exec", tasks_of(nodes[0], f"{stack}_web")[0].id, "sh", "-ec", write, stack)
    for stack, user in teams.items():
        for task in tasks_of(nodes[0], f"{stack}_web"):
            assert user.output("exec", task.id, "sh", "-ec", read).split() == [stack, stack]
        url = f"http://{nodes[1].host.address}:{TEAMS[stack][1]}"
        page = subprocess.run(
            nodes[0].host.enter("curl", "-s", url), capture_output=True, check=True
        )
        assert page.stdout.decode().strip() == user.name


def test_no_stack_reaches_the_other_or_the_hosts_loopback_listener(nodes, teams):
    hosts = ["127.0.0.1"]
    for node in nodes:
        wait(lambda node=node: connects(node.host, "127.0.0.1", HOST_PORT), "the listener")
        attachments = nodes[0].node(node.id).attachments
        hosts += [node.host.address, *(item.addresses[0].split("/")[0] for item in attachments)]
    for stack, other in (("shop", "blog"), ("blog", "shop")):
        targets = [f"{host}:{port}" for host in hosts for port in (5432, 6379, HOST_PORT)]
        for name, port in (("db", 5432), ("cache", 6379), ("web", 80)):
            for task in tasks_of(nodes[0], f"{other}_{name}"):
                targets += [f"{item.addresses[0].split('/')[0]}:{port}" for item in task.networks]
            targets.append(f"{other}_{name}:{port}")
        allowed = ["cache:6379", "db:5432", f"{nodes[0].host.address}:{TEAMS[other][1]}"]
        for task in tasks_of(nodes[0], f"{stack}_web"):
            found = teams[stack].output("exec", task.id, "sh", "-c", SCAN, "-", *targets, *allowed)
            assert sorted(found.split()) == sorted(allowed)


def test_deployer_cannot_leave_the_private_network(teams):
    for flag in ("--no-private-network", f"--host-port={HOST_PORT}"):
        result = teams["shop"].ctl("service", "update", flag, "shop_cache")
        assert "permission denied" in result.stderr, flag
