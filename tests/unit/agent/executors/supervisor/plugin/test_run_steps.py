"""The state table of a task in supervisord."""

import math
from random import Random

import pytest

from workers.agent.executors.supervisor.plugin.run_steps import Action, Event, Phase, Run, next_step


def play(events, grace=10.0, **facts):
    """Send events to a starting run, one second apart, and return the run and its actions."""
    run, actions = Run(grace, phase=Phase.STARTING, **facts), []
    for now, name in enumerate(events.split(), 100):
        run, action = next_step(run, Event[name], now)
        actions.append(action.name if action else "-")
    return run, " ".join(actions)


COMMAND = {"has_stop_command": True}


@pytest.mark.parametrize(
    ("events", "facts", "actions", "phase"),
    [
        ("READY READY DEADLINE COMMAND_ENDED", {}, "REPORT_RUNNING - - -", "RUNNING"),
        ("MAIN_EXITED ALL_EXITED", {}, "FOLLOW_CHILDREN FINALIZE", "EXITED"),
        ("MAIN_EXITED READY", {}, "FOLLOW_CHILDREN REPORT_RUNNING", "RUNNING"),
        ("READY STOP STOP READY", {}, "SIGNAL - -", "SIGNALLED"),
        ("STOP MAIN_EXITED CHILDREN_REMAIN", {}, "SIGNAL FOLLOW_CHILDREN -", "SIGNALLED"),
        ("READY MAIN_EXITED CHILDREN_REMAIN STOP", COMMAND, "STOP_CHILDREN -", "SIGNALLED"),
        ("STOP DEADLINE", {}, "KILL_OVERDUE", "KILLED"),
        ("STOP DEADLINE DEADLINE MAIN_EXITED", {}, "KILL_AGAIN FINALIZE", "EXITED"),
        ("STOP", {"stops_with_kill": True}, "KILL", "KILLED"),
        ("STOP", COMMAND, "SIGNAL", "SIGNALLED"),
        ("READY STOP", COMMAND | {"stops_with_kill": True}, "RUN_STOP_COMMAND", "STOP_COMMAND"),
        ("READY STOP MAIN_EXITED COMMAND_ENDED", COMMAND, "- SIGNAL", "SIGNALLED"),
        ("READY STOP DEADLINE COMMAND_ENDED", COMMAND, "CANCEL_STOP_COMMAND -", "SIGNALLED"),
        ("READY STOP KILL COMMAND_ENDED", COMMAND, "KILL -", "KILLED"),
        ("READY KILL ALL_EXITED", COMMAND, "KILL FINALIZE", "EXITED"),
    ],
)
def test_last_actions_and_phase(events, facts, actions, phase):
    run, taken = play(events, **facts)
    assert f" {taken}".endswith(f" {actions}")
    assert run.phase is Phase[phase]


@pytest.mark.parametrize(
    ("events", "grace", "deadline"),
    [
        ("READY MAIN_EXITED", 10, math.inf),
        ("STOP STOP MAIN_EXITED", 10, 110),
        ("MAIN_EXITED CHILDREN_REMAIN CHILDREN_REMAIN", 10, 111),
        ("READY STOP", 10, 109),
        ("READY STOP", 600, 691),
        ("READY STOP COMMAND_ENDED", 10, 111),
        ("STOP KILL", 10, 103),
        ("STOP KILL DEADLINE", 10, 104),
        ("STOP KILL MAIN_EXITED", 10, math.inf),
    ],
)
def test_deadline(events, grace, deadline):
    assert play(events, grace, **COMMAND)[0].deadline == deadline


@pytest.mark.parametrize("phase", [Phase.NEW, Phase.EXITED, Phase.ENDED])
def test_run_without_processes_ignores_events(phase):
    run = Run(10.0, phase=phase, **COMMAND)
    assert {next_step(run, event, 0.0) for event in Event} == {(run, None)}


def test_run_only_moves_forward_and_every_stop_has_a_deadline():
    rng = Random(1)
    for _ in range(500):
        run, actions = Run(10.0, *rng.choices([False, True], k=2), Phase.STARTING), []
        for now, event in enumerate(rng.choices(list(Event), k=8)):
            before, (run, action) = run, next_step(run, event, now)
            actions.append(action)
            assert run.phase >= before.phase
            assert (run.deadline < math.inf) == (Phase.RUNNING < run.phase < Phase.EXITED)
        for action in (Action.RUN_STOP_COMMAND, Action.SIGNAL, Action.FINALIZE):
            assert actions.count(action) <= 1
