"""Test environment, skip policy and scheduling."""

import gc
import logging
import os
import re
import signal
from operator import itemgetter
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadFileScheduling

from tests.support.nodes import node_registry
from tests.support.plugins.failure_summary import FailureSummary
from tests.support.plugins.isolation import Isolation
from tests.support.plugins.leftovers import Leftovers
from tests.support.plugins.random_delays import RandomDelays
from tests.support.plugins.results import CpuTimes, Results
from tests.support.plugins.shared_fixtures import SharedFixtures

# Property tests are seeded, and must not fail because the machine is busy.
settings.register_profile(
    "swarmd", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("swarmd")

# Terminal tests fork, and gRPC's fork handlers can block a fork indefinitely.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# Cached bytecode halves the start time of a node.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# A background job inherits an ignored SIGINT, which would break the Ctrl+C tests.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def _is_from_current_loop(record: logging.LogRecord) -> bool:
    """Return False for the error that grpcio causes if a call ends after its event loop closed.

    Each test has its own loop, so the error would appear in the captured log of a later test.
    """
    error = record.exc_info[1] if record.exc_info else None
    return not ("PollerCompletionQueue" in str(record.msg) and str(error) == "Event loop is closed")


logging.getLogger("asyncio").addFilter(_is_from_current_loop)

_TESTS = Path(__file__).parent
# Directories whose files share a cluster or simulation results, and so run in one process.
_SHARED_DIRECTORIES = ("faults/quorum", "simulation")
# Files whose tests are too many for one process.
_SPLIT_FILES = ("faults/matrix/test_matrix.py", "integration/outcomes/test_equivalent_commands.py")
# The longest groups start first, so that none of them runs alone at the end.
_START_FIRST = (
    "faults/quorum",
    "faults/test_three_managers.py",
    "integration/cluster/test_two_nodes.py",
    "simulation",
)
# The fraction of the run by which all files of a slow suite have started.
_STARTED_BY = {"faults": 0.8, "interop": 0.7}
# Skip reasons that depend on the kernel or the checkout, which deploy/test cannot change.
_UNAVOIDABLE_SKIP = re.compile(
    r"cgroup|pids|OOM score|PID namespace|checkout|commit", re.IGNORECASE
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--require-programs",
        action="store_true",
        help="fail a test instead of skipping it if a program is missing or does not start",
    )
    parser.addoption(
        "--whole-matrix",
        action="store_true",
        help="run every cell of tests/faults/matrix instead of a sample",
    )
    parser.addoption(
        "--delay-seed",
        type=int,
        help="delay the steps of tests and nodes at random, with this seed",
    )
    parser.addoption(
        "--failure-summary", type=Path, help="append each failure and its cause to this file"
    )
    parser.addoption("--results", type=Path, help="append each outcome and its time to this file")


def pytest_configure(config: pytest.Config) -> None:
    register, options = config.pluginmanager.register, config.option
    register(Leftovers(config))
    register(isolation := Isolation())
    register(SharedFixtures())
    if options.delay_seed is not None:
        register(RandomDelays(options.delay_seed))
    if options.failure_summary and not hasattr(config, "workerinput"):
        register(FailureSummary(options.failure_summary))
    if options.results:
        register(CpuTimes(isolation.cpu_seconds))
        if not hasattr(config, "workerinput"):
            register(Results(options.results))


def pytest_runtest_logstart() -> None:
    node_registry.clear_finished()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    """Add the logs of real nodes to failures, and turn skips into failures.

    With skips, a broken Docker or etcd installation would pass CI.
    """
    report = yield
    if report.failed:
        report.sections.extend(node_registry.report_sections())
    if report.skipped and item.config.getoption("--require-programs"):
        _, _, reason = report.longrepr
        if not _UNAVOIDABLE_SKIP.search(reason):
            report.outcome = "failed"
            report.longrepr = f"{reason} (an error with --require-programs)"
    return report


class GroupScheduling(LoadFileScheduling):
    """Runs all tests of a group in the same process."""

    def _split_scope(self, nodeid: str) -> str:
        file = nodeid.partition("::")[0].removeprefix(f"{_TESTS.name}/")
        return nodeid if file in _SPLIT_FILES else _group_of(file)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> GroupScheduling:
    """Schedule groups in collection order, regardless of --dist."""
    config.option.loadscopereorder = False
    return GroupScheduling(config, log)


def pytest_collection_finish() -> None:
    """Exclude modules and test items from garbage collection, because they are never freed."""
    gc.freeze()


def _group_of(file: str) -> str:
    """Return the shared directory that contains the file, or else the file itself."""
    return next((path for path in _SHARED_DIRECTORIES if file.startswith(f"{path}/")), file)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Interleave the suites, so that large clusters do not compete for the CPU."""
    suites: dict[str, dict[str, list[pytest.Item]]] = {}
    for item in items:
        group = _group_of(item.path.relative_to(_TESTS).as_posix())
        suites.setdefault(group.partition("/")[0], {}).setdefault(group, []).append(item)
    ranked = [
        (group not in _START_FIRST, _STARTED_BY.get(suite, 1) * index / len(groups), group, tests)
        for suite, groups in suites.items()
        for index, (group, tests) in enumerate(groups.items())
    ]
    items[:] = [item for *_, tests in sorted(ranked, key=itemgetter(0, 1, 2)) for item in tests]
