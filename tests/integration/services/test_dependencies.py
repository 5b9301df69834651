"""A stack with a database, a migration that must complete, and a web server that waits for both."""

from collections.abc import Iterator

import pytest

from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(120)
STACK = """
services:
  web:
    image: host
    working_dir: .
    command: sh -c 'cat db migrated; exec sleep 1000'
    depends_on:
      db: {condition: service_healthy, restart: true}
      migrate: {condition: service_completed_successfully}
    deploy: {update_config: {monitor: 100ms}}
  migrate:
    image: host
    working_dir: .
    command: sh -c 'until [ -e go ]; do sleep 0.1; done; cat db > migrated'
    depends_on: {db: {condition: service_healthy, restart: true}}  # which repeats no job
    deploy: {mode: replicated-job}
  db:
    image: host
    working_dir: .
    command: sh -c 'echo VERSION > db; exec sleep 1000'
    healthcheck: {test: test -e db, interval: 100ms}
    deploy: {update_config: {monitor: 100ms}}
"""


@pytest.fixture
def node() -> Iterator[RealNode]:
    with RealNode() as real_node:
        real_node.run()
        yield real_node


def deploy(node: RealNode, version: str, *flags: str) -> None:
    file = node.root / "shop.yml"
    file.write_text(STACK.replace("VERSION", version))
    result = node.ctl("stack", "deploy", *flags, "-c", str(file), "shop")
    assert 0 == result.returncode, result.stderr


def wait_printed(node: RealNode, lines: str) -> None:
    """Wait for the web service's logs, which appear shortly after its task starts."""
    command = ("service", "logs", "--raw", "shop_web")
    wait(lambda: lines == node.ctl(*command).stdout, f"exactly {lines!r}")


def test_tasks_wait_for_their_dependencies_and_are_restarted_with_them(node: RealNode):
    deploy(node, "one", "--detach")
    message = "shop_web is waiting: waits until shop_migrate has completed"
    wait(lambda: message in node.ctl("service", "ps", "shop_web").stderr, "the database's start")
    assert message.removeprefix("shop_web is ") in node.ctl("explain", "shop_web.1").stdout
    (node.root / "go").touch()
    deploy(node, "one")
    wait_printed(node, "one\none\n")
    deploy(node, "two")
    wait_printed(node, "one\none\ntwo\none\n")
    removed = node.ctl("stack", "rm", "--detach=false", "shop").stdout.splitlines()
    assert ["shop_web", "shop_migrate", "shop_db"] == [line.split()[-1] for line in removed]


def test_update_to_a_missing_executable_keeps_a_dependent_task_running(node: RealNode):
    create = ("service", "create", "-q", "--update-monitor", "100ms", "--name")
    assert 0 == node.ctl(*create, "db", "host", "sleep", "1000").returncode
    assert 0 == node.ctl(*create, "web", "--depends-on", "db", "host", "sleep", "1000").returncode
    running = ("service", "ps", "-q", "--filter", "desired-state=running", "web")
    (task_id,) = node.ctl(*running).stdout.split()
    assert 1 == node.ctl("service", "update", "--command", "/no/such/file", "web").returncode
    assert task_id in node.ctl(*running).stdout.split()
