"""Tests for the output of `swarmctl explain`."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.explain_pb2 import ExplainNodeResponse, ExplainServiceResponse, Placement
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.journal_pb2 import JournalEntry
from swarmd.ctl.commands.service import resume
from swarmd.ctl.output import explanations
from tests.support import builders

State = api.TaskState
BREAKER_MESSAGE = (
    "held: 5 tasks in 3 slots on 1 node failed in the same way (exit code 3); next try in 9 s"
)


def make_task(state=State.PENDING, desired=State.RUNNING, **labels: str) -> api.Task:
    task = builders.task(state=state, desired_state=desired)
    task.annotations.labels.update(
        {f"swarmd.restart.{name}": text for name, text in labels.items()}
    )
    task.meta.created_at.CopyFrom(times.timestamp(1000))
    return task


REASONS = [
    (make_task(State.RUNNING), ""),
    (make_task(State.FAILED), ""),
    (make_task(desired=State.SHUTDOWN), "the task is being shut down"),
    (make_task(State.NEW), "ports and networks are not allocated yet"),
    (make_task(), "a suitable node is available; waiting for the scheduler"),
    (make_task(State.PREPARING), "the node is starting the task"),
    (
        make_task(State.READY, State.READY, delay="30"),
        "starts in 20 s, according to the restart policy",
    ),
    (
        make_task(State.READY, State.READY, delay="5"),
        "waiting for the previous task in the slot to stop",
    ),
]


@pytest.mark.parametrize(("task", "reason"), REASONS, ids=[str(n) for n in range(len(REASONS))])
def test_each_state_is_explained(task, reason):
    assert reason == explanations.explain_state(task, Placement(), "", now=1010)


def test_blocked_task_reports_scheduler_or_breaker_reason():
    unschedulable = Placement(reason="unsupported platform on 1 node")
    assert "unsupported platform on 1 node" == explanations.explain_state(
        make_task(), unschedulable, "", now=1010
    )
    waiting = make_task(State.READY, State.READY, delay="30")
    assert BREAKER_MESSAGE == explanations.explain_state(
        waiting, Placement(), BREAKER_MESSAGE, now=1010
    )


def test_verdict_table_has_column_per_filter():
    placement = Placement(node_count=3)
    for number, passes in enumerate((True, False)):
        node = placement.nodes.add(hostname=f"n{number}", fits=passes)
        node.filters.add(filter="ready", passes=True)
        node.filters.add(
            filter="constraint", passes=passes, detail="" if passes else "zone==a (is b)"
        )
    columns, rows = explanations.verdict_table(placement)
    assert ["node", "ready", "constraint", "reason"] == columns
    assert ["n1", "ok", "no", "zone==a (is b)"] == [str(cell) for cell in rows[1]]
    assert "… and 1 more nodes" == explanations.describe_omitted_nodes(placement)


def test_journal_names_single_task_and_counts_multiple_tasks():
    single = JournalEntry(what="restarted", service_name="web", task_count=1)
    single.tasks.add(id="a" * 25, slot=2, node_id="n1", successor_id="b" * 25)
    many = JournalEntry(what="placed", service_name="web", task_count=900)
    node_only = JournalEntry(what="drained", node_id="n1")
    rows = explanations.journal_rows([single, many, node_only], {"n1": "host-1"})
    expected = [f"web.2 {'a' * 12} on host-1, replaced by {'b' * 12}", "900 tasks of web", "host-1"]
    assert expected == [row[2] for row in rows]


def test_service_details_count_current_and_past_tasks():
    explanation = ExplainServiceResponse()
    for state, desired, count in (
        (State.PENDING, State.RUNNING, 2),
        (State.RUNNING, State.RUNNING, 3),
        (State.FAILED, State.SHUTDOWN, 4),
    ):
        explanation.counts.add(state=state, desired_state=desired, count=count)
    details = explanations.service_details(builders.service("web"), explanation, BREAKER_MESSAGE)
    assert "2 PENDING (desired: RUNNING), 3 RUNNING, 4 FAILED (past)" == details["Tasks"]
    assert BREAKER_MESSAGE == f"held: {details['Held']}"


def test_fully_reserved_node_is_marked():
    explanation = ExplainNodeResponse(nano_cpus=4 * 10**9, free_nano_cpus=0, closed="paused")
    details = explanations.node_details(builders.node("n1"), explanation)
    assert "4 of 4, full" == details["Reserved"]["CPU"]
    assert "none: paused" == details["New Tasks"]


def test_only_open_breakers_are_described():
    breakers = [
        Breaker(id="a", state=Breaker.State.CLOSED),
        Breaker(
            id="b",
            state=Breaker.State.PROBING,
            failures=5,
            slots=1,
            nodes=1,
            reason="exit code 3",
            probe_task_id="t",
        ),
    ]
    expected = (
        "held: 5 tasks in 1 slot on 1 node failed in the same way (exit code 3); trying one task, t"
    )
    assert {"b": expected} == resume.describe_breakers(breakers, 0)
