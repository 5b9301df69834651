"""The stages of each mode of deploy/test, and their order."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from tests.runner.selection import LISTS, select
from tests.runner.stage import Stage
from tests.runner.summary import find_skipped

_NETWORK: Final = (*LISTS["basic_network"], *LISTS["network"])
_NFT_RELEASES: Final = {
    "bullseye": LISTS["basic_network"],
    "bookworm": LISTS["network"],
    "trixie": _NETWORK,
}
_CLUSTER_LOGIC: Final = ("unit/manager", "unit/pairs")
_AS_USER: Final = ("deploy/test-as-user", "pytest")
_AS_ROOT: Final = ("pytest", "--require-programs")
_LINT: Final = """
ruff format --check --quiet .
ruff check --quiet .
grep -rIlZE '^#(!.*sh$| shellcheck shell=)' .ci/run deploy | xargs -0 shellcheck --external-sources
"""


class Plan(NamedTuple):
    """Lanes of stages that often wait, and single processes that use the remaining CPU time."""

    lanes: Sequence[Sequence[Stage]]
    shared: Sequence[Stage]


def default(jobs: str) -> Plan:
    omitted = [*LISTS["slow"], *LISTS["not_in_ci"]]
    main, logic, unit = _main_stages(["pytest"], jobs, omitted)
    return Plan([[main]], [*_checks(), logic, unit])


def complete(jobs: str, *, is_ci: bool) -> Plan:
    """Return the plan of --ci or --all."""
    omitted = LISTS["not_in_ci"] if is_ci else []
    main, logic, unit = _main_stages(_AS_USER, jobs, omitted)
    elsewhere = ["unit", "fuzz", "simulation", *_NETWORK]
    if is_ci:
        elsewhere += LISTS["main"]  # --all repeats these as root
    parallel = [*_AS_ROOT, "-n", jobs]
    end_to_end = Stage("end-to-end", [*parallel, "tests", *select([], [*elsewhere, *omitted])])
    nft = [
        Stage(f"nft-{release}", ["deploy/test-nft", release, *parallel, *select(tests, omitted)])
        for release, tests in _NFT_RELEASES.items()
    ]
    packages = ["deploy/test-packages", *(["--ci"] if is_ci else []), "--require-programs"]
    simulation = Stage(
        "simulation", [*_AS_USER, *select(["simulation"], omitted)], is_low_priority=True
    )
    version_tests = select(LISTS["versions"])
    if not is_ci:
        version_tests += select(["unit", "integration/node/test_lifecycle.py"], ["unit/pairs"])
    versions = [
        Stage(name, ["deploy/test-versions", environment, "--", *_AS_ROOT[1:], *version_tests])
        for name, environment in (("newest-python", "newest"), ("lowest-dependencies", "lowest"))
    ]
    return Plan(
        # The tests with leader elections start last, when the package stage is nearly finished.
        [[main, *nft, end_to_end], [Stage("packages", packages)]],
        [*_checks(), simulation, logic, unit, *versions],
    )


def as_root(jobs: str, finished: Sequence[Stage]) -> Plan:
    """Return a plan for the tests that the regular user had to skip."""
    as_user = [stage for stage in finished if _AS_USER[0] in stage.command]
    skipped = find_skipped(as_user).keys() & find_skipped(finished).keys()
    functions = sorted({test.partition("[")[0] for test in skipped})  # parameters can differ
    stage = Stage("root-only", [*_AS_ROOT, "-n", jobs, *functions])
    return Plan([[stage]] if functions else [], [])


def _checks() -> list[Stage]:
    mypy = ["mypy", "swarmd", "workers", "docs"]
    return [
        Stage("lint", ["bash", "-ec", _LINT], is_pytest=False),
        Stage("types", mypy, is_pytest=False, is_low_priority=True),
    ]


def _main_stages(pytest: Sequence[str], jobs: str, omitted: Sequence[str]) -> list[Stage]:
    """Return the stages that need no root. Cluster logic uses a fake clock, so it can wait."""
    return [
        Stage("main", [*pytest, "-n", jobs, *select(LISTS["main"], omitted)]),
        Stage("cluster-logic", [*pytest, *select(_CLUSTER_LOGIC, omitted)], is_low_priority=True),
        Stage("unit", [*pytest, *select(["unit", "fuzz"], [*_CLUSTER_LOGIC, *omitted])]),
    ]
