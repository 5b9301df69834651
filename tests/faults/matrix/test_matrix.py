"""Run a fixed sample of the cells, or all of them with `--whole-matrix`."""

import contextlib
import itertools

import pytest

from swarmd.errors import ExitStatus
from tests.faults.matrix.events import EVENTS
from tests.faults.matrix.faults import FAULTS
from tests.faults.matrix.server import Server
from tests.support.faults.shifted_clock import ShiftedNode
from tests.support.nodes.cluster import RealNode

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]

SAMPLE = [
    ("server", "ENOSPC", "boot"),
    ("server", "ENOSPC", "rotation"),
    ("worker", "ENOSPC", "agent"),
    ("worker", "EROFS", "boot"),
    ("server", "EROFS", "health"),
    ("server", "EIO", "stop"),
    ("server", "stall", "boot"),
    ("server", "EMFILE", "crash"),
    ("server", "fork", "crash"),
    ("server", "1970", "boot"),
    ("server", "2090", "agent"),
    ("server", "engine", "health"),
    ("server", "mount", "agent"),
    ("server", "garbage:store/swarm.db", "boot"),
    ("server", "garbage:worker/tasks.db", "agent"),
    ("server", "garbage:certificates/swarm-root-ca.crt", "agent"),
    ("server", "garbage:swarmd.lock", "crash"),
    ("server", "empty:certificates/swarm-node.crt", "boot"),
    ("worker", "missing:certificates/swarm-node.key", "boot"),
    ("worker", "garbage:state.json", "boot"),
]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    cells = SAMPLE
    if metafunc.config.getoption("--whole-matrix"):
        cells = [
            (role, fault, event)
            for role, fault, event in itertools.product(("server", "worker"), FAULTS, EVENTS)
            if event == "boot" or not fault.startswith(("empty", "missing"))
            if role == "server" or "store/" not in fault
        ]
    metafunc.parametrize(("role", "fault_name", "event"), cells)


def test_cell(mount, role: str, fault_name: str, event: str) -> None:
    state_dir = mount("size=32m") / "state"
    with contextlib.ExitStack() as cleanup:
        node = ShiftedNode("--engine-addr=supervisor://", state_dir=state_dir)
        manager = node if role == "server" else RealNode("--engine-addr=supervisor://")
        server = Server(node, manager)
        fault = FAULTS[fault_name](server, cleanup)
        for each in {node, manager}:
            cleanup.enter_context(each)
        cleanup.callback(server.close)
        server.set_up()
        fault.prepare()

        EVENTS[event](server, fault)
        if fault.allows_spawning:
            server.wait_programs()
            server.wait_listings(from_manager=fault.allows_manager)
        if event in fault.reported_after:
            server.wait_status(ExitStatus.DEGRADED)

        fault.end()
        server.check_recovery()
