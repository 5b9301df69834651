"""Tests for the output of `swarmctl explain`."""

from swarmd import api
from swarmd.api.protos.explain_pb2 import ExplainNodeResponse, ExplainServiceResponse, Placement
from swarmd.api.protos.journal_pb2 import JournalEntry
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.ctl.views import explanations
from tests.support.objects import builders

State = api.TaskState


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
    details = explanations.service_details(builders.service("web"), explanation, ServiceState())
    assert "2 PENDING (desired: RUNNING), 3 RUNNING, 4 FAILED (past)" == details["Tasks"]


def test_fully_reserved_node_is_marked():
    explanation = ExplainNodeResponse(nano_cpus=4 * 10**9, free_nano_cpus=0, closed="paused")
    details = explanations.node_details(builders.node("n1"), explanation)
    assert "4 of 4, full" == details["Reserved"]["CPU"]
    assert "none: paused" == details["New Tasks"]


def test_task_is_explained_by_its_replica_and_the_scheduler():
    task, placement = builders.task(), Placement(reason="unsupported platform")
    state = ServiceState(replicas=[{"task_id": task.id, "state": "pending", "reason": "no node"}])
    assert "pending: no node" == explanations.explain_state(task, Placement(), state)
    assert "pending: unsupported platform" == explanations.explain_state(task, placement, state)
    assert "" == explanations.explain_state(builders.task(), Placement(), state)
