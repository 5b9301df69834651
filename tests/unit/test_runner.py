"""The selection, the stages and the summary of deploy/test."""

import itertools
import sys

from tests.runner import plans, selection, summary
from tests.runner.__main__ import Runner
from tests.runner.stage import Stage
from tests.support.paths import ROOT

TESTS = """
import os, pytest
@pytest.fixture
def broken():
    yield
    raise OSError("the cause")
def test_passes(): pass
def test_fails_in_teardown(broken): pass
def test_never_runs(): pytest.skip("no such program")
@pytest.mark.skipif("ROOT" not in os.environ, reason="requires root")
def test_runs_later(): pass
"""


def test_selection_has_no_stale_entries():
    assert [] == selection.find_stale(itertools.chain(*selection.LISTS.values()))


def test_missing_and_ambiguous_entries_are_stale():
    file = "unit/test_runner.py"
    stale = ["gone", "unit/test_gone.py", f"{file}::test_gone", f"{file}::test_missing", "unit::a"]
    valid = ["unit", file, f"{file}::test_selection_has_no_stale_entries"]
    assert stale == selection.find_stale([*stale, *valid])


def test_ci_omits_only_the_listed_files_and_all_omits_none():
    def files(paths):
        found = (ROOT / path for path in paths if "::" not in path)
        return {f for path in found for f in (path, *path.rglob("*.py")) if f.match("test_*.py")}

    def omitted(plan):
        remaining = files(["tests"])
        for stage in itertools.chain(*plan.lanes, plan.shared):
            ignored = [word[9:] for word in stage.command if word.startswith("--ignore=")]
            selected = [word for word in stage.command if word.partition("/")[0] == "tests"]
            remaining -= files(selected) - files(ignored)
        return remaining

    listed = files(selection.select(selection.LISTS["not_in_ci"]))
    assert listed == omitted(plans.complete("1", is_ci=True))
    assert set() == omitted(plans.complete("1", is_ci=False))


def test_summary_counts_the_tests_and_failures_of_all_stages(tmp_path):
    (tmp_path / "conftest.py").write_text(
        "from tests.conftest import pytest_addoption, pytest_configure"
    )
    (tmp_path / "test_it.py").write_text(TESTS)
    pytest = [sys.executable, "-m", "pytest", f"--rootdir={tmp_path}", str(tmp_path)]
    tests = [Stage("user", pytest), Stage("root", ["env", "ROOT=1", *pytest, "-k", "later"])]
    lint = Stage("lint", ["sh", "-c", "echo bad style; exit 3"], is_pytest=False)
    runner = Runner(tmp_path)
    runner.run(plans.Plan([[*tests, lint]], []))
    lines = "\n".join(summary.summarize(runner.stages, 1)).splitlines()
    assert lines[-8:] == [
        "Most skips: no such program (1)",
        "Stage user exited with status 1:",
        "  ERROR in teardown of test_it.py::test_fails_in_teardown",
        "      OSError: the cause",
        f"      at {tmp_path}/test_it.py:6",
        "Stage lint exited with status 3:",
        "  bad style",
        "2 passed, 2 failed, 1 skipped",
    ]
