"""Which replicas `swarmd status` attributes to a node of a larger cluster."""

import pytest

from swarmd import api
from swarmd.api.lifecycle import absences
from tests.support.objects import builders

State = api.TaskState


def replica(service, node_id, state, desired=State.RUNNING):
    task = builders.task(service=service, slot=1, node_id=node_id)
    task.status.state, task.desired_state = state, desired
    return task


def states(service, *tasks):
    node = api.Node(id="n1", description={"hostname": "Box"})
    view = absences.ClusterView(node, False, {"web": service})
    return [absence.state for absence in view.absences(tasks)]


@pytest.mark.parametrize(
    ("constraint", "expected"),
    [("node.hostname == box", ["pending"]), ("node.id==n1", ["pending"]), ("node.id==n2", [])],
)
def test_pending_task_belongs_to_the_node_that_it_names(constraint, expected):
    service = builders.service(replicas=1)
    service.spec.task.placement.constraints.append(constraint)
    task = replica(service, "", State.PENDING)
    task.status.err = "no suitable node"
    assert expected == states(service, task)


def test_replica_that_restarted_elsewhere_is_not_missing():
    service = builders.service(replicas=1)
    failed = replica(service, "n1", State.FAILED, State.SHUTDOWN)
    assert [] == states(service, failed, replica(service, "n2", State.RUNNING))
    assert [] == list(absences.of_agent([failed]))


def test_replica_that_is_not_restarted_is_missing():
    service = builders.service(replicas=1)
    service.spec.task.restart.condition = api.RestartPolicy.NONE
    failed = replica(service, "n1", State.FAILED, State.SHUTDOWN)
    assert ["failed"] == states(service, failed) == [a.state for a in absences.of_agent([failed])]
