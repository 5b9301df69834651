"""Subprocesses forked from the template behave like executed ones and outlive the template."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator

import psutil
import pytest

from swarmd.supervision.template import Template
from tests.support.nodes.cluster import RealNode, wait
from workers.template import COMMON_MODULES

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


async def test_child_with_unimportable_module_fails_alone() -> None:
    template, stdin = Template(os.environ), os.open(os.devnull, os.O_RDONLY)
    try:
        for _ in range(2):
            await template.prepare("workers.nothing")
            assert 1 == template.fork("workers.nothing", {}, {stdin: 0}).wait()
    finally:
        os.close(stdin)
        template.close()


def test_template_imports_most_of_the_common_modules_and_no_others() -> None:
    agent, manager = (imported(f"workers.{name}.__main__") for name in SUBPROCESSES)
    shared = imported(*COMMON_MODULES)
    assert set() == shared - (agent & manager)
    assert len(shared) > 0.85 * len(agent & manager)


def imported(*modules: str) -> set[str]:
    script = f"import sys, {', '.join(modules)}; print(*sys.modules)"
    return set(subprocess.check_output([sys.executable, "-c", script], text=True).split())
