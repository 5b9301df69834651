"""The summary at the end of a run."""

import json
import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from tests.runner.stage import Stage

_SLOWEST_FILES: Final = 20
_SKIP_REASONS: Final = 3
_OUTPUT_LINES: Final = 15
_TIME_COLUMNS: Final = "   WALL     CPU"


def describe_times(
    stages: Sequence[Stage], wall_seconds: float, unit_seconds: float
) -> Iterator[str]:
    """Yield the tables of the slowest files and of the budgets."""
    yield from _slowest_files(stages)
    yield from _budgets(stages, wall_seconds, unit_seconds)


def describe_results(stages: Sequence[Stage]) -> Iterator[str]:
    """Yield the failures and the totals. A stage that fails outside a test counts as one."""
    skipped = find_skipped(stages)
    if reasons := Counter(skipped.values()).most_common(_SKIP_REASONS):
        yield "Most skips: " + "; ".join(f"{reason} ({count})" for reason, count in reasons)
    passed = failed = 0
    for stage in stages:
        counts = Counter(record["outcome"] for record in _outcomes(stage).values())
        passed += counts["passed"]
        failed += counts["failed"] or stage.status != 0
        if stage.status is None:
            yield f"Stage {stage.name} did not run"
        elif stage.status:
            yield f"Stage {stage.name} exited with status {stage.status}:"
            cause = stage.failures or "\n".join(stage.output.splitlines()[-_OUTPUT_LINES:])
            yield textwrap.indent(cause.rstrip(), "  ")
    yield f"{passed} passed, {failed} failed, {len(skipped)} skipped"


def find_skipped(stages: Sequence[Stage]) -> dict[str, str]:
    """Return the reason for each skipped test that no other stage has run."""
    records = [record for stage in stages for record in _outcomes(stage).values()]
    ran = {record["test"] for record in records if record["outcome"] != "skipped"}
    return {
        record["test"]: record["reason"].removeprefix("Skipped: ")
        for record in records
        if record["test"] not in ran
    }


def _records(stage: Stage) -> list[dict[str, Any]]:
    return list(map(json.loads, stage.results.splitlines()))


def _outcomes(stage: Stage) -> dict[str, dict[str, Any]]:
    """Return the record of each test's worst phase."""
    order = ("passed", "skipped", "failed")
    records = sorted(_records(stage), key=lambda record: order.index(record["outcome"]))
    return {record["test"]: record for record in records}


def _slowest_files(stages: Sequence[Stage]) -> Iterator[str]:
    wall, cpu = Counter(), Counter()
    for stage in stages:
        for record in _records(stage):
            name = f"{record['test'].partition('::')[0]} ({stage.name})"
            wall[name] += record["wall"]
            cpu[name] += record["cpu"]
    yield f"{_TIME_COLUMNS}  SLOWEST FILES"
    for name, seconds in wall.most_common(_SLOWEST_FILES):
        yield f"{_times(seconds, cpu[name])}  {name}"
    yield ""


def _budgets(stages: Sequence[Stage], wall_seconds: float, unit_seconds: float) -> Iterator[str]:
    used = {stage.name: round(stage.cpu_seconds / unit_seconds) for stage in stages if stage.budget}
    yield f"{_TIME_COLUMNS}   USED BUDGET  STAGE"
    for stage in stages:
        use = f"{used.get(stage.name, '-'):>6} {stage.budget or '-':>6}"
        yield f"{_times(stage.wall_seconds, stage.cpu_seconds)} {use}  {stage.name}"
    use = f"{sum(used.values()):6} {sum(stage.budget for stage in stages):6}"
    yield f"{_times(wall_seconds, sum(stage.cpu_seconds for stage in stages))} {use}  total"
    yield f"One unit of a budget took {unit_seconds:.2f} s of CPU time in this run."
    for stage in stages:
        if used.get(stage.name, 0) > stage.budget:
            yield (
                f"Warning: {stage.name} used {used[stage.name]} units, but its budget is"
                f" {stage.budget}: speed it up, or move tests in tests/runner/selection.toml"
            )
    yield ""


def _times(wall: float, cpu: float) -> str:
    return f"{wall:5.0f} s {cpu:5.0f} s"
