"""Seeded runs and the `swarmd chaos` command."""

import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

from tests.support.paths import ROOT
from workers.simulation import convergence, scenario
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


def test_seed_is_reproducible_across_processes():
    runs = {chaos("--seed", "7", "--trace", PYTHONHASHSEED=seed).stdout for seed in ("1", "2")}
    (trace,) = runs
    assert "faults stopped: waiting for convergence" in trace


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


def test_invariants_and_faults_are_documented():
    text = (ROOT / "docs/development/simulation.md").read_text()
    assert [] == [name for name in (*DESCRIPTIONS, *KINDS) if f"`{name}`" not in text]
