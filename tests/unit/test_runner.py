"""The selection, the stages and the summary of deploy/test."""

import itertools
import re
import sys

import pytest

from tests.runner import plans, summary
from tests.runner.__main__ import Runner
from tests.runner.selection import SELECTION, Selection
from tests.runner.stage import Stage
from tests.support.paths import ROOT
from tests.support.versions import build_cache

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


@pytest.fixture
def select(tmp_path):
    """Return a function that parses lists for a small tree of tests."""
    for name in ("unit/test_a.py", "unit/test_slow.py", "faults/test_b.py", "vm/guest.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(TESTS)

    def parse(*suite, budget=1):
        document = {
            "limits": {"ci": 9, "suite": 9},
            "ci": {"main": {"budget": budget, "tests": ["unit", "faults/test_b.py::test_passes"]}},
            "suites": {"rest": {"tests": suite}},
            "vm": {},
        }
        return Selection(document, tmp_path)

    return parse


def test_every_test_is_in_one_list():
    assert [] == list(SELECTION.problems())


def test_ci_runs_every_stage_that_is_listed():
    stages = [itertools.chain(*plan.lanes, plan.shared) for plan in plans.ci("1", [])]
    assert SELECTION.ci.keys() - {"root-only"} == {stage.name for stage in itertools.chain(*stages)}


def test_every_suite_is_documented():
    text = (ROOT / "CONTRIBUTING.md").read_text()
    assert list(SELECTION.suites) == re.findall(r"(?m)^\| `([\w-]+)` \|", text)
    paths = re.findall(r"`((?:swarmd|workers|docs)/[\w/.]+)`", text)
    assert [] == [path for path in paths if not (ROOT / path).exists()]


def test_file_in_no_list_is_an_error(select):
    assert list(select().problems()) == [
        "faults/test_b.py is in no list: add it to a suite",
        "vm/guest.py is in no list: add it to a suite",
    ]


@pytest.mark.parametrize(
    "entry", ["gone", "unit/test_gone.py", "unit/test_a.py::test_pass", "unit::a", "faults", "unit"]
)
def test_stale_ambiguous_and_repeated_entries_are_errors(select, entry):
    (problem,) = select("faults/test_b.py", "vm/guest.py", entry).problems()
    assert problem.startswith(f"{entry} ")


def test_larger_budget_needs_room(select):
    (problem,) = select("faults/test_b.py", "vm/guest.py", budget=10).problems()
    assert "CI has a budget of 10, but the limit is 9" in problem


def test_most_specific_entry_owns_a_test(select):
    selection = select("faults/test_b.py", "unit/test_slow.py")
    assert selection.arguments(selection.ci["main"]) == [
        "tests/unit",
        "tests/faults/test_b.py::test_passes",
        "--ignore=tests/unit/test_slow.py",
    ]
    assert selection.arguments(selection.suites["rest"]) == [
        "tests/faults/test_b.py",
        "tests/unit/test_slow.py",
        "--deselect=tests/faults/test_b.py::test_passes",
    ]


@pytest.mark.parametrize(("is_gate", "later_status"), [(True, None), (False, 0)])
def test_only_a_failed_gate_ends_the_run(tmp_path, is_gate, later_status):
    first, later = (Stage(name, [name], is_pytest=False) for name in ("false", "true"))
    runner = Runner(tmp_path)
    runner.run([plans.Plan([[first]], is_gate=is_gate), plans.Plan([[later]])])
    assert (runner.has_failed, later.status) == (True, later_status)


@pytest.mark.parametrize(("unit_seconds", "used"), [(1, 30), (2, 15)])
def test_exceeded_budget_is_a_warning(unit_seconds, used):
    stage = Stage("unit", [], budget=20, status=0, cpu_seconds=30)
    text = "\n".join(summary.summarize([stage], 1, unit_seconds))
    assert f"{used}     20  unit" in text
    assert ("Warning: unit used" in text) == (used > 20)
    assert "0 failed" in text


def test_only_a_failed_build_is_repeated(tmp_path, monkeypatch):
    def build(path):
        path.mkdir()
        attempts.append(path)
        if len(attempts) == 1:
            raise InterruptedError

    attempts = []
    monkeypatch.setenv(build_cache.VARIABLE, str(tmp_path))
    with pytest.raises(InterruptedError):
        build_cache.build_once("image", build, tmp_path / "a")
    assert [build_cache.build_once("image", build, tmp_path / name) for name in "bc"] == attempts


def test_summary_counts_the_tests_and_failures_of_all_stages(tmp_path):
    (tmp_path / "conftest.py").write_text(
        "from tests.conftest import pytest_addoption, pytest_configure"
    )
    (tmp_path / "test_it.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", f"--rootdir={tmp_path}", str(tmp_path)]
    tests = [Stage("user", command), Stage("root", ["env", "ROOT=1", *command, "-k", "later"])]
    lint = Stage("lint", ["sh", "-c", "echo bad style; exit 3"], is_pytest=False)
    runner = Runner(tmp_path)
    runner.run([plans.Plan([[*tests, lint]])])
    lines = "\n".join(summary.summarize(runner.stages, 1, 1)).splitlines()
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
