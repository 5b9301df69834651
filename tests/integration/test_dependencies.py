"""A stack with a database, a migration that must complete, and a web server that waits for both."""

from collections.abc import Iterator

import pytest

from tests.support.cluster import RealNode, wait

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
    depends_on: {db: {condition: service_healthy}}
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
  db:
    image: host
    working_dir: .
    command: sh -c 'echo VERSION > db; exec sleep 1000'
    healthcheck: {test: test -e db, interval: 100ms}
    deploy: {update_config: {monitor: 100ms}}
"""


@pytest.fixture
def node() -> Iterator[RealNode]:
    with RealNode() as one:
        one.run()
        yield one


def deploy(node: RealNode, version: str, *flags: str) -> None:
    file = node.root / "shop.yml"
    file.write_text(STACK.replace("VERSION", version))
    done = node.ctl("stack", "deploy", *flags, "-c", str(file), "shop")
    assert 0 == done.returncode, done.stderr


def wait_printed(node: RealNode, lines: str) -> None:
    """A task runs a moment before it prints."""
    shown = ("service", "logs", "--raw", "shop_web")
    wait(lambda: lines == node.ctl(*shown).stdout, f"exactly {lines!r}")


def test_tasks_wait_for_their_dependencies_and_are_restarted_with_them(node: RealNode):
    deploy(node, "one", "--detach")
    waits = "shop_web waits until shop_migrate has completed"
    wait(lambda: waits in node.ctl("service", "ps", "shop_web").stderr, "the database's start")
    assert waits.removeprefix("shop_web ") in node.ctl("explain", "shop_web.1").stdout
    (node.root / "go").touch()
    deploy(node, "one")
    wait_printed(node, "one\none\n")
    deploy(node, "two")
    wait_printed(node, "one\none\ntwo\none\n")
    gone = node.ctl("stack", "rm", "--detach=false", "shop").stdout.splitlines()
    assert ["shop_web", "shop_migrate", "shop_db"] == [line.split()[-1] for line in gone]
