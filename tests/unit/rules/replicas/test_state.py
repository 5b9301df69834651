"""The limits of the state rules, and the figures that come with a state."""

import math
from dataclasses import replace

import pytest

from swarmd import api
from swarmd.api.protos.states_pb2 import ServiceRecord
from swarmd.rules import labels
from swarmd.rules.replicas import sources
from swarmd.rules.replicas.summary import Summary
from tests.unit.rules.replicas.cases import (
    CASES,
    EXIT,
    HOURLY,
    LOST,
    NEEDS_DB,
    NEVER,
    NOW,
    RECYCLES,
    TAKEN,
    UNOPENED,
    Case,
    Run,
    S,
    Update,
    clean_exits,
    exits,
    held,
    job,
    scheduled,
    up,
    web,
)


def summarize(service, history, **fields):
    return Case(service, history, "", **fields).summarize()


@pytest.mark.parametrize(
    ("service", "history", "answer"),
    [
        *(
            (case.service, case.runs, case.answer)
            for case in CASES.values()
            if not (case.is_held or case.is_node_down)
        ),
        (web(), [*exits(14, 12, 10), up(4)], "failing"),
        (web(), [*exits(14, 12, 4), up(0, uptime=4, message="terminating (requested)")], "failing"),
        (
            web(),
            [*exits(94, 92, 90), up(0, uptime=90, message="terminating (requested)")],
            "terminating",
        ),
        (web(), [*exits(99, 70, 40, uptime=20), up(39)], "failing"),
        (web(), [*exits(99, 70, 41, uptime=20), up(40)], "running"),
        (web(), [*exits(194, 129, 64, uptime=65), up(64)], "failing"),
        (web(), [*exits(259, 194, 129, uptime=65), up(129)], "failing"),
        (web(), [*exits(260, 195, 130, uptime=65), up(130)], "running"),
        (web(), [up(39, grown=(79, 59, 39))], "failing"),
        (web(), [up(40, grown=(80, 60, 40))], "running"),
        (web(), [*exits(300, 100, 2, uptime=90), held(3)], "backoff"),
        (web(), [*exits(6, 4, 2, version=0), Run(S.STARTING)], "starting"),
        (web(), [*exits(8, 6, 4), Run(S.SHUTDOWN, S.SHUTDOWN, ago=2), Run(S.STARTING)], "starting"),
        (web(), [*exits(906, 904, 902), Run(S.FAILED, err=LOST, uptime=900)], "backoff"),
        (web(), [up(59, marks={"restart.failures": 3})], "failing: failed 3 times: its runs were"),
        (web(), [up(60, marks={"restart.failures": 3})], "running"),
        (web(), [*clean_exits(2), held(3)], "failing: the program exits with 0"),
        (web(), [*clean_exits(6, 4), *exits(2), held(3)], "failing: exit 3"),
        (web(), [*clean_exits(90, 50, 2, uptime=20), held(3)], "backoff"),
        (web(), [*exits(2, state=S.REJECTED, marks={"skipped": 1}), held()], "backoff"),
        (web(), [*exits(2), Run(S.STARTING, marks={"restart.attempt": 1})], "starting"),
        (web(restart=HOURLY), [*clean_exits(7200, 3600, 9), up(1)], "running"),
        (web(restart=HOURLY), [*exits(3600), Run(S.STARTING)], "starting"),
        (web(restart=HOURLY), [held(0, err="locked")], "starting: locked"),
        (
            web(restart={"condition": "ANY", "delay": {"seconds": 60}}),
            [*exits(2), held()],
            "failing",
        ),
        (web(), [Run(S.FAILED, err=TAKEN, message=UNOPENED)], "backoff"),
        (web(), [up(err="reload failed: x")], "running: reload failed"),
        (web(), [Run(S.ASSIGNED, err="kept on box")], "pending: kept on box"),
        (web(), [up(), Run(S.STARTING)], "running"),
        (web(restart=NEVER), [Run(S.FAILED)], "backoff"),
        (web(), [up(), *exits(9, slot=2)], "running"),
        (web(restart=NEVER), [up(desired=S.SHUTDOWN, err="lease")], "failed: lease"),
        (web(4, NEVER), [up(), *exits(9, slot=2), *exits(9, slot=3)], "failed: web.2 and 1 more: "),
        (web(2, NEVER), [up(), *clean_exits(9, slot=2)], "running"),
        (web(2, NEVER, update=Update.UPDATING), [up(), *exits(9, slot=2)], "failed"),
        (web(None), [up(node="b"), Run(S.STARTING, message="x")], "starting: web on box: x"),
        (web(None), [up(), Run(S.STARTING, message="x", node="b")], "starting: web on b: x"),
        (web(options=NEEDS_DB), [Run(S.STARTING)], "starting"),
        (
            web(options=NEEDS_DB),
            [Run(S.READY, S.READY, marks={"start-reason": "restart"})],
            "starting",
        ),
        (web(0, options={labels.CRONJOB: "true"}), [], "scheduled"),
        (job(3), [up()], "running"),
        (job(2, restart=NEVER), [*exits(9, slot=0), up()], "failed: web: "),
        (scheduled(9, api.Service.Run.SUCCEEDED), [up()], "scheduled"),
        (job(3), [Run(S.COMPLETE)], "starting"),
        (job(update=Update.ROLLBACK_STARTED), [up()], "running"),
        (scheduled(9), [Run(S.STARTING)], "starting"),
    ],
)
def test_state(service, history, answer):
    summary = summarize(service, history)
    text = f"{summary.state}: {summary.reason}"
    assert text.startswith(answer)
    assert "None" not in text
    assert summary.state != "running" or ":" in answer or not summary.reason


@pytest.mark.parametrize(
    ("service", "history", "expected"),
    [
        (web(), [up(desired=S.SHUTDOWN), held(0)], False),
        (web(), [Run(S.STARTING, ago=299)], False),
        (web(), [Run(S.STARTING, ago=300)], True),
        (web(update=Update.UPDATING), [Run(S.STARTING, ago=300)], True),
        (web(), [up(9, desired=S.SHUTDOWN, uptime=9000), held(0, ago=900)], False),
        (web(), [*clean_exits(2), held()], False),
        (web(), [Run(S.FAILED, err=LOST)], False),
        (web(), [Run(S.FAILED, err=EXIT)], True),
        (web(), [*exits(2), Run(S.STARTING)], True),
        (web(), [*exits(2, version=0), Run(S.STARTING)], False),
        (web(), [*exits(2), up(1)], False),
        (job(), [*exits(2), held()], False),
    ],
)
def test_replica_that_is_not_running_yet_is_a_problem_after_a_crash_or_a_stall(
    service, history, expected
):
    summary = summarize(service, history)
    assert summary.has_problem is expected
    assert summary.reason or not expected


def test_task_on_a_down_node_does_not_count():
    summary = summarize(web(), [up()], is_node_down=True)
    assert (summary.reason, summary.running) == ("its server is down", 0)


@pytest.mark.parametrize(
    ("name", "figures"),
    [
        ("one of three has failed", (2, 3, 2, 0, 0)),
        ("global task has failed", (0, 1, 0, 0, 0)),
        ("job has failed", (0, 0, 0, 0, 0)),
        ("run hangs", (1, 1, 1, 0, 0)),
        ("crash loop", (0, 1, 0, 3, NOW + 5)),
        ("open breaker", (0, 1, 0, 1, NOW + 20)),
    ],
)
def test_figures(name, figures):
    item = CASES[name].summarize()
    assert (item.running, item.desired, item.updated, item.restarts, item.next_start_at) == figures


def test_docker_counts_both_tasks_of_a_start_first_update():
    summary = summarize(web(2), [up(version=0), up(1), up(slot=2, version=0)])
    assert (summary.running, summary.updated) == (3, 1)


def test_state_expires_only_if_time_can_change_it():
    expiring = {name: case.summarize().expires_at - NOW for name, case in CASES.items()}
    assert {item for item in expiring.items() if item[1] < math.inf} == {
        ("paused", 3),
        ("run misses one time", 3500),
        ("one run was replaced", 7191),
        ("run follows a failure", 7191),
        ("keeps growing", 1),
        ("just exited", 300),
        ("old task stops", 300),
        ("preparing", 300),
        ("port is not open", 200),
        ("does not listen yet", 200),
        ("terminating", 200),
    }
    assert summarize(web(), [*exits(6, 4, 2), up(1)]).expires_at == NOW + 1
    finished = sources.of_node(CASES["between runs"].tasks, NOW)
    assert [Summary(facts).expires_at for facts in finished] == [math.inf]


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ([*clean_exits(2), held()], True),
        ([*clean_exits(9, uptime=0), *clean_exits(6, uptime=0), *clean_exits(2), held()], True),
        ([held()], False),
        ([*exits(2), held()], False),
        ([*clean_exits(2), up(0)], False),
        ([*clean_exits(2, uptime=0), held()], False),
        ([*clean_exits(2, version=0), held()], False),
        ([*clean_exits(2), held(err="no room")], False),
        ([*clean_exits(2), up(0, message="x (unhealthy)", marks={"restart.attempt": 1})], False),
    ],
)
def test_recycling(history, expected):
    assert summarize(web(options=RECYCLES), history).worst.recycles is expected


def test_node_knows_a_final_exit_without_a_manager():
    case = Case(web(restart=NEVER), [Run(S.FAILED, err=EXIT)], "")
    assert [Summary(facts).state for facts in sources.of_node(case.tasks, NOW)] == ["failed"]


def test_policy_is_blamed_only_if_it_forbids_a_restart():
    assert summarize(web(), exits(9)).reason == "exit 3"


@pytest.mark.parametrize(
    ("node", "expected"),
    [
        ({}, False),
        ({"spec": {"availability": "DRAIN"}}, True),
        ({"status": {"message": "node was shut down"}}, True),
    ],
)
def test_maintenance(node, expected):
    facts = replace(CASES["no room"].summarize().facts, nodes={"a": api.Node(**node)})
    assert Summary(facts).is_in_maintenance is expected


@pytest.mark.parametrize("state", ["CLOSED", "PROBING"])
def test_only_an_open_breaker_delays_the_next_start(state):
    case = Case(web(), [*exits(6, 4, 2), held(3)], "", is_held=True)
    breaker = case.breakers[case.service.id]
    breaker.state = breaker.State.Value(state)
    assert case.summarize().next_start_at == (NOW + 5 if state == "CLOSED" else 0)


def test_worst_replica_comes_first():
    summary = summarize(web(2, NEVER), [Run(S.STARTING), *exits(9, slot=2)])
    assert [item.name for item in summary.not_working] == ["web.2", "web.1"]


def test_stopped_service_has_its_recorded_failure():
    record = ServiceRecord(last_failure={"task_id": "gone"})
    summary = Summary(replace(CASES["stopped"].summarize().facts, record=record))
    assert summary.known_failures == [record.last_failure]


def test_release_is_marked_without_a_history():
    case = Case(web(2), [up(version=0), up(slot=2, version=0)], "")
    assert case.summarize().other_releases == {}
    case.service.spec.task.container.dir = "/new"
    assert list(case.summarize().other_releases.values()) == ["another release"] * 2
