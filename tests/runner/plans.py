"""The stages of each mode of deploy/test, and their order."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from tests.runner.selection import SELECTION, Group
from tests.runner.stage import Stage
from tests.runner.summary import find_skipped

_AS_USER: Final = ("deploy/test-as-user", "pytest")
_AS_ROOT: Final = ("pytest", "--require-programs")
_MAX_PACKAGE_JOBS: Final = 2  # Each boots up to three servers.
_LINT: Final = """
ruff format --check --quiet .
ruff check --quiet .
grep -rIlZE '^#(!.*sh$| shellcheck shell=)' .ci/run deploy | xargs -0 shellcheck --external-sources
"""


class Plan(NamedTuple):
    """Lanes of stages that often wait, and single processes that use the remaining CPU time."""

    lanes: Sequence[Sequence[Stage]]
    shared: Sequence[Stage] = ()
    is_gate: bool = False
    """Whether a failure ends the run."""


def default(jobs: str) -> Iterator[Plan]:
    yield _checks(["pytest"])
    yield Plan([[_tests("main", ["pytest", "-n", jobs])]])


def ci(jobs: str, finished: Sequence[Stage]) -> Iterator[Plan]:
    """Yield the plans of CI. The caller adds the stages of each to `finished`."""
    yield _checks(_AS_USER)
    main = _tests("main", [*_AS_USER, "-n", jobs])
    # The tests with leader elections start last, when the other lanes have finished.
    parallel = [_tests(name, [*_AS_ROOT, "-n", jobs]) for name in ("nft", "features", "faults")]
    simulation = _tests("simulation", _AS_USER, is_low_priority=True)
    yield Plan([[main, *parallel], [_tests("debian-13", _AS_ROOT)]], [simulation])
    as_user = [stage for stage in finished if _AS_USER[0] in stage.command]
    skipped = find_skipped(as_user).keys() & find_skipped(finished).keys()
    if functions := sorted({test.partition("[")[0] for test in skipped}):  # parameters can differ
        yield Plan([[_tests("root-only", [*_AS_ROOT, "-n", jobs, *functions])]])


def suite(name: str, jobs: str) -> Plan:
    group = SELECTION.suites[name]
    if any(entry.startswith("packages/") for entry in group.tests):
        jobs = str(min(int(jobs), _MAX_PACKAGE_JOBS))
    return Plan([[Stage(name, _command(group, [*_AS_ROOT, "-n", jobs]), group.budget)]])


def _checks(pytest: Sequence[str]) -> Plan:
    commands = {"lint": ["bash", "-ec", _LINT], "types": ["mypy", "swarmd", "workers", "docs"]}
    checks = [
        Stage(name, command, SELECTION.ci[name].budget, is_pytest=False)
        for name, command in commands.items()
    ]
    return Plan([checks, [_tests("unit", pytest)]], [_tests("cluster-logic", pytest)], is_gate=True)


def _tests(name: str, pytest: Sequence[str], *, is_low_priority: bool = False) -> Stage:
    group = SELECTION.ci[name]
    return Stage(name, _command(group, pytest), group.budget, is_low_priority=is_low_priority)


def _command(group: Group, pytest: Sequence[str]) -> list[str]:
    if group.wrapper.endswith(" --"):  # It takes only pytest's arguments.
        pytest = pytest[1:]
    return [*group.wrapper.split(), *pytest, *SELECTION.arguments(group)]
