"""The selection, the stages and the summary of deploy/test."""

import fnmatch
import itertools
import re
import shutil
import subprocess
import sys
import tomllib

import pytest

from tests.runner import __main__ as runner_main
from tests.runner import changes, plans, summary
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


def write(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture
def select(tmp_path):
    """Return a function that parses lists for a small tree of tests."""
    directory = tmp_path / "tests"
    for name in ("unit/test_a.py", "unit/test_slow.py", "faults/test_b.py", "vm/guest.py"):
        write(directory / name, TESTS)
    write(tmp_path / "workers/agent/agent.py")

    def parse(*suite, budget=1, paths=("workers/agent",)):
        document = {
            "max_budget": 9,
            "ci_minutes": 5,
            "ci": {"main": {"budget": budget, "tests": ["unit", "faults/test_b.py::test_passes"]}},
            "suites": {"rest": {"tests": suite, "minutes": 2, "paths": paths}},
            "vm": {},
        }
        return Selection(document, directory)

    return parse


def test_every_test_is_in_one_list():
    assert [] == list(SELECTION.problems())


def test_ci_runs_every_stage_that_is_listed():
    stages = [itertools.chain(*plan.lanes, plan.shared) for plan in plans.ci("1", [])]
    assert SELECTION.ci.keys() - {"root-only"} == {stage.name for stage in itertools.chain(*stages)}


def test_mutation_testing_names_existing_files():
    (tests,) = re.findall(r"(?ms)^tests=\(.*?^\)", (ROOT / "deploy/test-mutants").read_text())
    script = f'{tests}; echo "${{tests[@]}}"'
    words = subprocess.check_output(["bash", "-c", script], cwd=ROOT, text=True).split()
    paths = [word.partition("::")[0] for word in words if not word.startswith("-")]
    assert [] == [path for path in paths if not (ROOT / path).exists()]
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["mutmut"]
    files = [path for name in settings["source_paths"] for path in (ROOT / name).rglob("*.py")]
    names = [str(path.relative_to(ROOT)) for path in files]
    assert [] == [rule for rule in settings["only_mutate"] if not fnmatch.filter(names, rule)]


def test_no_two_suites_always_go_together():
    assert len(SELECTION.suites) == len({frozenset(s.paths) for s in SELECTION.suites.values()})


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


def test_source_package_in_no_suite_is_an_error(select, tmp_path):
    write(tmp_path / "workers/agent_tools/new.py")
    (problem,) = select("faults/test_b.py", "vm/guest.py").problems()
    assert problem.startswith("workers/agent_tools/new.py belongs to no suite")


@pytest.mark.parametrize("path", ["workers/gone", "workers/agent/", "workers/*"])
def test_path_that_would_select_nothing_is_an_error(select, path):
    (problem,) = select("faults/test_b.py", "vm/guest.py", paths=["workers", path]).problems()
    assert problem.startswith(f"{path} in suite rest does not name")


@pytest.mark.parametrize(
    ("path", "is_affected"),
    [
        ("workers/agent/deleted.py", True),
        ("workers/agent_tools/new.py", False),
        ("tests/faults/test_b.py", True),
        ("tests/unit/test_a.py", False),
        ("tests/conftest.py", True),
        ("tests/unit/conftest.py", False),
        ("tests/support/nodes.py", True),
        ("tests/support/program.py", True),
        ("tests/support/clock.c", True),
        ("tests/support/unused.py", False),
        ("docs/backup.md", True),
        ("docs/other.md", False),
    ],
)
def test_suite_is_affected_by_its_paths_and_by_what_its_tests_use(
    select, tmp_path, path, is_affected
):
    if not path.endswith("deleted.py"):
        write(tmp_path / path)
    write(tmp_path / "tests/faults/test_b.py", "from tests.support import (\n    nodes,\n)")
    uses = 'run("-m tests.support.program", Page("backup.md"), Path(__file__).with_name("clock.c"))'
    write(tmp_path / "tests/support/nodes.py", uses)
    expected = {"rest": [path]} if is_affected else {}
    assert expected == select("faults/test_b.py::test_runs_later").affected([path])


def test_restart_rule_selects_the_outages_and_the_simulations():
    affected = SELECTION.affected(["swarmd/rules/lifecycle/task_restarts.py"])
    assert {"outages", "simulations"} <= affected.keys()
    assert "upgrades" not in affected


@pytest.fixture
def git(tmp_path, monkeypatch, select):
    """Make the small tree a repository with one commit on main, and another on a branch."""

    def run(*arguments):
        identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
        subprocess.run(["git", *identity, *arguments], cwd=tmp_path, check=True)

    if not shutil.which("git"):
        pytest.skip("not installed: git")
    monkeypatch.setattr(changes, "ROOT", tmp_path)
    monkeypatch.setattr(changes, "SELECTION", select("faults/test_b.py", "vm/guest.py"))
    write(tmp_path / "workers/agent/moved.py", "content")
    run("init", "--quiet", "--initial-branch=main")
    run("add", ".")
    run("commit", "--quiet", "--message=First")
    run("switch", "--quiet", "--create", "feature")
    run("mv", "workers/agent/moved.py", "moved.py")
    run("commit", "--quiet", "--message=Move")
    return run


def test_changes_include_commits_moves_and_new_files(git, tmp_path, capsys):
    write(tmp_path / "workers/agent/ne w\u00e9.py")
    changes.main("")
    arguments, plan = capsys.readouterr()
    assert "ci rest" == arguments
    assert plan.strip().splitlines() == [
        "3 files have changed since main.",
        "",
        "SUITE  MINUTES  REASON",
        "ci           5  every change",
        "rest         2  workers/agent/moved.py and 1 more",
        "total        7",
    ]


def test_later_commits_of_the_base_are_no_changes(git, capsys):
    git("switch", "--quiet", "main")
    changes.main("feature")
    message = "No file has changed since feature, so there is nothing to test.\n"
    assert ("", message) == capsys.readouterr()


@pytest.mark.parametrize("base", ["typo", "--all", "tests/unit"])
def test_unknown_commit_is_an_error(git, base):
    with pytest.raises(SystemExit, match=f'"{base}" and HEAD have in common: fetch'):
        changes.main(base)


@pytest.mark.parametrize("flag", ["--single-branch", "--depth=1", "--no-single-branch --depth=1"])
def test_clone_without_the_history_of_main_is_an_error(git, tmp_path, monkeypatch, flag):
    git("clone", "--quiet", *flag.split(), tmp_path.as_uri(), "clone")
    monkeypatch.setattr(changes, "ROOT", tmp_path / "clone")
    with pytest.raises(SystemExit, match='main" and HEAD have in common') as error:
        changes.main("")
    assert ("--unshallow" in str(error.value)) == ("depth" in flag)


def test_commits_on_main_are_changes_whatever_the_remote_is_called(git, tmp_path, monkeypatch):
    git("clone", "--quiet", "--origin=upstream", "--branch=main", ".", "clone")
    git("-C", "clone", "merge", "--quiet", "upstream/feature")
    monkeypatch.setattr(changes, "ROOT", tmp_path / "clone")
    assert "moved.py" in changes.changed_files(changes.find_fork(changes.find_main()))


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
    text = "\n".join(summary.describe_times([stage], 1, unit_seconds))
    assert f"{used}     20  unit" in text
    assert ("Warning: unit used" in text) == (used > 20)
    assert ["0 passed, 0 failed, 0 skipped"] == list(summary.describe_results([stage]))


@pytest.mark.parametrize("mode", ["default", "ci"])
def test_plain_run_ends_with_only_its_result(mode, monkeypatch, capsys):
    stage = Stage("lint", [sys.executable, "-c", "sum(range(10**7))"], 1, is_pytest=False)
    monkeypatch.setattr(runner_main, "_plans", lambda *_: [plans.Plan([[stage]])])
    monkeypatch.setattr(runner_main.signal, "signal", lambda *_: None)
    monkeypatch.setenv(build_cache.VARIABLE, "")
    assert 0 == runner_main.main(mode, "1", "0")
    output = capsys.readouterr().out
    assert output.endswith("\n\n0 passed, 0 failed, 0 skipped\n")
    assert [mode == "ci"] * 2 == ["SLOWEST FILES" in output, "BUDGET" in output]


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
    lines = "\n".join(summary.describe_results(runner.stages)).splitlines()
    assert lines == [
        "Most skips: no such program (1)",
        "Stage user exited with status 1:",
        "  ERROR in teardown of test_it.py::test_fails_in_teardown",
        "      OSError: the cause",
        f"      at {tmp_path}/test_it.py:6",
        "Stage lint exited with status 3:",
        "  bad style",
        "2 passed, 2 failed, 1 skipped",
    ]
