"""What every test stands on."""

import gc
import os
import signal
from operator import itemgetter
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadFileScheduling

# A busy machine can take any time over an example: that says nothing about the code.
settings.register_profile("patient", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("patient")

# Terminals are made by a fork, which gRPC's own handlers can hold up for ever.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# The settings of a node that this shell uses, as quickstart's `env` makes them, are no test's.
for name in [one for one in os.environ if one.startswith(("SWARMD_", "SWARM_"))]:
    if name not in {"SWARMD_KILLING_SECONDS", "SWARMD_TEST_JOBS"}:
        del os.environ[name]

# Nodes of the tests start as installed ones do: with byte code that was kept, in half the time.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# A shell that starts the tests in the background has them ignore Ctrl+C, and all that they start:
# nothing could be shown of what an interrupt does.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

_HERE = Path(__file__).parent
_TOGETHER = ("faults/quorum", "simulation")  # folders whose files share a cluster, or its runs
# Long ones begin, so that no process is left alone with one at the end.
_FIRST = (
    "faults/quorum",
    "faults/test_three_managers.py",
    "integration/test_two_nodes.py",
    "simulation",
)
_DONE_BY = {"faults": 0.8, "interop": 0.7}  # of the run: their files take longer than the others


class ByCluster(LoadFileScheduling):
    """The tests of a file run in one process, and those of a folder that shares a cluster."""

    def _split_scope(self, nodeid: str) -> str:
        return _unit(nodeid.partition("::")[0].removeprefix(f"{_HERE.name}/"))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByCluster:
    """Whatever --dist says; in the order that is made below."""
    config.option.loadscopereorder = False
    return ByCluster(config, log)


def pytest_collection_finish() -> None:
    """Modules and tests stay to the end: the garbage collector need not keep walking them."""
    gc.freeze()


def _unit(file: str) -> str:
    """What a file's tests stay together with: its folder, or they are by themselves."""
    return next((folder for folder in _TOGETHER if file.startswith(f"{folder}/")), file)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mix the rooms: several files with whole clusters at once would starve each other."""
    rooms: dict[str, dict[str, list[pytest.Item]]] = {}
    for item in items:
        unit = _unit(item.path.relative_to(_HERE).as_posix())
        rooms.setdefault(unit.partition("/")[0], {}).setdefault(unit, []).append(item)
    placed = [
        (unit not in _FIRST, _DONE_BY.get(room, 1) * number / len(units), unit, found)
        for room, units in rooms.items()
        for number, (unit, found) in enumerate(units.items())
    ]
    items[:] = [item for *_, found in sorted(placed, key=itemgetter(0, 1, 2)) for item in found]
