"""The routing view: which tasks receive traffic, given the records and the local statuses."""

import copy
import itertools
from dataclasses import replace

import pytest

from swarmd import api
from swarmd.api.conditions import StopReason
from swarmd.api.protos.discovery_pb2 import FoundNode
from tests.unit.agent.networks.records import NODE, State, listing, replica
from workers.agent.networks.view import Records, RoutingView, compute

REMOTE = replica(2, "n2")


def view_of(records: Records, *local: api.Task, withdrawn=()) -> RoutingView:
    before = copy.deepcopy(records)
    assigned = copy.deepcopy(local)
    for task in assigned:
        task.ClearField("status")
    statuses = [task.status for task in local]
    view = compute(records, NODE, zip(assigned, statuses, strict=True), withdrawn)
    assert before == records
    return view


def slots(view: RoutingView) -> list[int]:
    return [task.slot for task in view.service_tasks("web")]


def test_records_are_kept_and_tasks_are_ordered_by_slot():
    records = listing(replica(10, "n2"), REMOTE, replica(1), replica(3, state=State.STARTING))
    view = view_of(records)
    assert RoutingView(**vars(records), node_id="n1") == view
    assert [1, 2, 10] == slots(view)
    assert [] == view.service_tasks("other") == view.unhealthy_tasks("other")


@pytest.mark.parametrize("is_listed", [False, True])
@pytest.mark.parametrize(
    ("state", "desired", "has_name", "has_traffic"),
    [
        (State.ASSIGNED, State.RUNNING, True, False),
        (State.RUNNING, State.RUNNING, True, True),
        (State.RUNNING, State.COMPLETE, True, True),
        (State.READY, State.READY, False, False),
        (State.STARTING, State.READY, True, False),
        (State.RUNNING, State.READY, True, True),
        (State.STARTING, State.SHUTDOWN, False, False),
        (State.RUNNING, State.SHUTDOWN, False, False),
        (State.COMPLETE, State.RUNNING, False, False),
        (State.FAILED, State.READY, False, False),
    ],
)
def test_local_status_overrides_the_record(is_listed, state, desired, has_name, has_traffic):
    records = listing(REMOTE, *[replica(1)] * is_listed)
    view = view_of(records, replica(1, state=state, desired=desired))
    assert (has_name, [1, 2] if has_traffic else [2]) == ("t1" in view.tasks, slots(view))


@pytest.mark.parametrize("reason", StopReason)
def test_stopping_task_is_withdrawn_even_if_it_is_the_last(reason):
    view = view_of(listing(replica(1)), replica(1, reason=reason))
    assert ({}, {"t1"}) == (view.tasks, view.withdrawn)


def test_removed_task_stays_withdrawn_while_it_is_listed_unless_it_restarts():
    records = listing(replica(1), REMOTE)
    view = view_of(records, withdrawn={"t1"})
    assert ([2], {"t1"}) == (slots(view), view.withdrawn)
    assert not view_of(listing(REMOTE), withdrawn={"t1"}).withdrawn
    view = view_of(records, replica(1), withdrawn={"t1"})
    assert ([1, 2], set()) == (slots(view), view.withdrawn)


@pytest.mark.parametrize("reason", [None, StopReason.REQUESTED])
def test_replaced_tasks_serve_until_a_replacement_is_listed(reason):
    old = [replica(slot, desired=State.SHUTDOWN, reason=reason) for slot in (3, 4)]
    starting = replica(2, "n2", state=State.STARTING)
    assert [3, 4] == slots(view_of(listing(*old, starting), *old))
    assert [4] == slots(view_of(listing(*old), *old, withdrawn={"t3"}))
    assert [2] == slots(view_of(listing(*old, REMOTE), *old))
    assert [1] == slots(view_of(listing(*old), *old, replica(1)))
    assert {} == view_of(listing(replica(3, state=State.STARTING)), *old).tasks


@pytest.mark.parametrize("status", [{"state": State.SHUTDOWN}, {"reason": StopReason.UNHEALTHY}])
def test_dead_task_does_not_wait_for_its_replacement(status):
    assert {} == view_of(listing(replica(1)), replica(1, desired=State.SHUTDOWN, **status)).tasks


def test_unhealthy_tasks_get_traffic_only_if_all_are_unhealthy():
    other = replica(9, "n2")
    other.service_id = "other"
    for reported, local, remote in itertools.product([False, True], repeat=3):
        replicas = replica(1, unhealthy=reported), replica(2, "n2", unhealthy=remote)
        records = listing(*replicas, replica(3, "n2", state=State.STARTING), other)
        records.tasks["t2"].starting = remote and not reported
        view = view_of(records, replica(1, unhealthy=local))
        unhealthy = [1] * local + [2] * remote
        assert (sorted({1, 2} - {*unhealthy}) or [1, 2]) == slots(view)
        assert unhealthy == [task.slot for task in view.unhealthy_tasks("web")]


def test_restarted_task_has_its_new_port_and_the_hostname_from_the_manager():
    task = replica(1)
    task.spec.container.hostname = "on-{{.Node.ID}}"
    records = listing(task)
    records.tasks["t1"].names.append("expanded")
    task.status.port_status.ports.add(target_port=80, published_port=20001)
    record = view_of(records, task).tasks["t1"]
    assert ({80: 20001}, ["1.t1", "expanded"]) == (record.chosen_ports, record.names)
    assert ["1.t1", "on-n1"] == view_of(listing(), task).tasks["t1"].names


def test_node_is_attached_to_the_networks_of_its_active_tasks():
    nodes = {"n1": FoundNode(id="n1", host="192.0.2.1"), "n2": FoundNode(id="n2")}
    records = replace(listing(), nodes=nodes)
    assert {**nodes, **listing().nodes} == view_of(records, replica(1)).nodes
    assert {} == view_of(Records(), replica(1, state=State.FAILED)).nodes
    view = view_of(Records(), replica(1))
    assert {"n1": FoundNode(id="n1", addresses={"front": "10.0.1.1"})} == view.nodes
    assert not view.is_known


def test_task_on_another_drivers_network_is_not_listed():
    task = replica(1)
    task.networks[0].network.driver_state.name = "overlay"
    assert {} == view_of(listing(replica(1)), task).tasks


def test_host_process_keeps_its_address_until_it_exits():
    container, detached = replica(3), replica(4)
    container.spec.container.image = "nginx"
    detached.ClearField("networks")
    stopping, exited = replica(1, reason=StopReason.REQUESTED), replica(2, state=State.COMPLETE)
    view = view_of(listing(), stopping, exited, container, detached)
    assert {"t1": {"front": "10.0.1.11"}} == view.processes
