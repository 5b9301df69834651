"""Build the tasks and discovery records of a service `web`, as seen by node n1."""

from swarmd import api
from swarmd.api import conditions, networks
from swarmd.api.protos.discovery_pb2 import FoundNetwork, FoundNode, FoundService
from swarmd.rules.networking import endpoints
from workers.agent.networks.view import Records

State = api.TaskState


def attachment(address: str, network_id: str = "front") -> api.NetworkAttachment:
    network = api.Network(id=network_id, driver_state=api.Driver(name=networks.NODES))
    return api.NetworkAttachment(network=network, addresses=[f"{address}/24"])


NODE = api.Node(id="n1", attachments=[attachment("10.0.1.1"), attachment("10.0.2.1", "back")])


def replica(
    slot: int,
    node_id: str = "n1",
    *,
    state=State.RUNNING,
    desired=State.RUNNING,
    reason: conditions.StopReason | None = None,
    unhealthy: bool = False,
) -> api.Task:
    task = api.Task(
        id=f"t{slot}", service_id="web", slot=slot, node_id=node_id, desired_state=desired
    )
    task.spec.container.image = "host"
    task.networks.append(attachment(f"10.0.1.{10 + slot}"))
    task.status.state = state
    conditions.set_unhealthy(task.status, unhealthy)
    if reason:
        conditions.set_stop_reason(task.status, reason)
    return task


def listing(*tasks: api.Task) -> Records:
    """Return the managers' records with these tasks."""
    return Records(
        is_known=True,
        networks={"front": FoundNetwork(id="front")},
        nodes={"n1": FoundNode(id="n1", host="192.0.2.1", addresses={"front": "10.0.1.1"})},
        services={"web": FoundService(id="web", name="web", networks=[{"id": "front"}])},
        tasks={task.id: endpoints.of_task(task) for task in tasks},
    )
