"""Subprocesses forked from the template behave like executed ones and outlive the template."""

import os
import signal
from collections.abc import Iterator

import psutil
import pytest

from swarmd.supervision.template import Template
from tests.support.cluster import RealNode, wait

SUBPROCESSES = ("manager", "agent")


@pytest.fixture
def node() -> Iterator[RealNode]:
    with RealNode() as real_node:
        yield real_node


def test_forked_subprocesses_are_independent_of_template(node: RealNode) -> None:
    node.run()
    pids = {name: node.worker_pid(name) for name in SUBPROCESSES}
    (template,) = children(node, "template")
    assert 1 == template.num_threads()  # gRPC starts threads on first use

    for name, pid in pids.items():
        assert [pid] == [process.pid for process in children(node, name)]
        assert pid == os.getsid(pid)

    template.kill()
    os.kill(pids["agent"], signal.SIGKILL)
    wait(lambda: node.worker_pid("agent") not in (pids["agent"], None), "another agent")
    node.wait_ready()
    assert pids["manager"] == node.worker_pid("manager")


def children(node: RealNode, name: str) -> list[psutil.Process]:
    """Return the parent's children whose command line names this module."""
    processes = psutil.Process(node.pid).children()
    return [process for process in processes if f"workers.{name}" in process.cmdline()]


async def test_template_does_not_fork_unimportable_module() -> None:
    template = Template(os.environ)
    try:
        await template.prepare("workers.nothing")
        assert template.fork("workers.nothing", {}, {}) is None
    finally:
        template.close()
