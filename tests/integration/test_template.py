"""Workers are copies of a template: they are as if executed, and do without it when it is gone."""

import os
import signal
from collections.abc import Iterator

import psutil
import pytest

from swarmd.supervision.template import Template
from tests.support.cluster import RealNode, wait

WORKERS = ("manager", "agent")


@pytest.fixture
def node() -> Iterator[RealNode]:
    with RealNode() as made:
        yield made


def test_a_node_runs_on_copies_and_does_not_need_their_template(node: RealNode) -> None:
    node.run()
    pids = {name: node.worker_pid(name) for name in WORKERS}
    (template,) = children(node, "template")
    assert 1 == template.num_threads()  # gRPC has some as soon as it is in use

    for name, pid in pids.items():
        assert [pid] == [one.pid for one in children(node, name)]
        assert pid == os.getsid(pid)

    template.kill()
    os.kill(pids["agent"], signal.SIGKILL)
    wait(lambda: node.worker_pid("agent") not in (pids["agent"], None), "another agent")
    node.wait_ready()
    assert pids["manager"] == node.worker_pid("manager")


def children(node: RealNode, name: str) -> list[psutil.Process]:
    """Those of the parent that `ps` shows as this worker."""
    found = psutil.Process(node.pid).children()
    return [one for one in found if f"workers.{name}" in one.cmdline()]


async def test_what_the_template_cannot_import_is_executed() -> None:
    template = Template(os.environ)
    try:
        await template.prepare("workers.nothing")
        assert template.fork("workers.nothing", {}, {}) is None
    finally:
        template.close()
