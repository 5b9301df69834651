"""Seeded runs and the `swarmd chaos` command."""

import os
import subprocess
import sys
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from click.testing import CliRunner

from tests.support.paths import ROOT
from workers.simulation import convergence, coverage, scenario, timetable
from workers.simulation.__main__ import main
from workers.simulation.faults import KINDS
from workers.simulation.invariants import DESCRIPTIONS
from workers.simulation.scenario import Plan, replay_command


def chaos(*arguments, **environment):
    command = [sys.executable, "-m", "swarmd", "chaos", *arguments]
    result = subprocess.run(
        command, capture_output=True, text=True, check=False, env=os.environ | environment
    )
    assert "Traceback" not in result.stderr
    return result


def test_seeds_violate_no_invariant(summary):
    replays = [
        f"{violation}: {replay_command(seed, Plan())}" for seed, violation in summary.violations
    ]
    assert [] == replays
    assert summary.manager_starts > summary.seeds  # some managers crashed and restarted


def test_rollback_holds_a_new_replica_although_a_down_node_keeps_its_removed_task():
    plan = Plan(nodes=3, services=1, faults=("deployments", "node-crash", "partition"))
    assert scenario.Scenario(12, plan).run().violation is None


def test_seeds_evaluate_most_invariants(summary):
    """Rare ones depend on the seeds. Each has a seed of its own in test_bugs_are_caught."""
    evaluated = {name for name, reason in +summary.checks if not reason}
    assert evaluated <= set(DESCRIPTIONS)
    assert len(evaluated) >= len(DESCRIPTIONS) - 3


def test_coverage_follows_the_summary():
    arguments = ["--seeds", "2", "--jobs", "1", "--faults", "bad-release"]
    summary, header, *rows = (
        CliRunner().invoke(main, [*arguments, "--coverage"]).output.splitlines()
    )
    assert summary.startswith("2 seeds in ")
    assert ["INVARIANT", "EVALUATED", "EXEMPTED", "EXEMPTIONS"] == header.split()
    counts = {name: tuple(rest[:2]) for name, *rest in map(str.split, rows)}
    assert (list(DESCRIPTIONS), ("2", "0")) == (list(counts), counts["alive"])
    assert 1 == len(CliRunner().invoke(main, arguments).output.splitlines())


def test_exemptions_are_counted_by_their_first_reason():
    counts = coverage.Coverage()
    token = coverage.CURRENT.set(counts)
    results = [coverage.applies("held", {"a": n > 1, "b": n > 0}) for n in range(4)]
    coverage.CURRENT.reset(token)
    assert [True, False, False, False] == results
    _, row = coverage.format_table(counts, ["held"])
    assert "held 1 3 a (2), b (1)" == " ".join(row.split())


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        ("2024-03-30T12:00Z", "2024-03-31T01:00Z"),  # 02:30 does not exist on that day
        ("2024-03-31T01:00Z", "2024-04-01T00:30Z"),
        ("2024-10-26T12:00Z", "2024-10-27T00:30Z"),
        ("2024-10-27T00:30Z", "2024-10-28T01:30Z"),  # 02:30 occurs twice on the 27th
    ],
)
def test_timetable_has_one_daily_run_across_daylight_saving_changes(after, expected):
    moment, due = (datetime.fromisoformat(text).timestamp() for text in (after, expected))
    assert due == timetable.SCHEDULES["30 2 * * *"](moment, ZoneInfo("Europe/Berlin"))


def test_seed_is_reproducible_across_processes():
    runs = {chaos("--seed", "7", "--trace", PYTHONHASHSEED=seed).stdout for seed in ("1", "2")}
    (trace,) = runs
    assert "faults stopped: waiting for convergence" in trace


def test_run_needs_no_root_and_changes_only_its_temporary_directory():
    command = [sys.executable, "-B", "-m", "tests.simulation.audited_run"]
    result = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert ("", "", 0) == (result.stdout, result.stderr, result.returncode)


def test_successful_run_prints_summary_and_exits_zero():
    result = chaos("--seeds", "2", "--jobs", "1", "--duration", "10s", "--faults", "none")
    assert (0, True) == (result.returncode, result.stdout.startswith("2 seeds in "))
    assert "simulated seconds/s" in result.stdout
    assert "events/s" in result.stdout


def test_trace_ends_with_the_violation(monkeypatch):
    monkeypatch.setattr(scenario, "CONVERGENCE_TIMEOUT", 2.0)
    monkeypatch.setattr(convergence, "find_differences", lambda *_: ["web has no task"])
    result = CliRunner().invoke(main, ["--seed", "1", "--trace", "--duration=1s", "--faults=none"])
    assert result.exit_code == 1
    assert result.output.splitlines()[-1].startswith("seed 1 violates converged: web has no task")


def test_help_lists_every_invariant_and_fault():
    output = " ".join(CliRunner().invoke(main, ["--help"]).output.split())
    assert [] == [name for name in (*DESCRIPTIONS, *KINDS) if name not in output]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--faults", "rain"), "unknown fault rain"),
        (("--trace",), "--trace requires --seed"),
        (("--seed", "1", "--for", "5s"), "cannot be combined with --seeds or --for"),
        (("--for", "soon"), "invalid duration soon"),
    ],
)
def test_invalid_arguments_are_rejected(arguments, message):
    result = CliRunner().invoke(main, arguments)
    assert 2 == result.exit_code
    assert message in " ".join(result.output.split())


def test_replay_command_includes_non_default_options():
    plan = Plan(seconds=30, nodes=5, faults=("partition", "clock"))
    expected = "swarmd chaos --seed 3 --trace --duration 30s --nodes 5 --faults partition,clock"
    assert expected == replay_command(3, plan)


@pytest.mark.parametrize("seed", [5033, 5095])
def test_scheduled_run_gets_no_guessed_release(seed):
    faults = tuple(name for name in KINDS if name not in ("migration", "jobs"))  # those of 0.5.0
    assert scenario.Scenario(seed, Plan(nodes=2, services=6, faults=faults)).run().violation is None


def test_earlier_release_does_not_start_beside_a_draining_task():
    assert scenario.Scenario(695, Plan()).run().violation is None


@pytest.mark.parametrize("seed", [70, 395, 555])
def test_history_names_only_releases_that_worked(seed):
    faults = tuple(name for name in KINDS if name != "jobs")  # those of 0.8.0
    assert scenario.Scenario(seed, Plan(faults=faults)).run().violation is None
