"""What agents are told: the session's message, tasks, and a difference of assignments (pure).

Docker Engines are agents too, and end at a message in which a part that they read is missing. So
whatever the store has, such parts are set on the way out: in the networks of tasks and nodes, and
in the payload of a task that is of another runtime than containers.
"""

from typing import Final

from swarmd import api
from swarmd.api import labels, networks
from swarmd.rpc.sockets import join_host_port, split_host_port
from swarmd.security.identity import Caller
from swarmd.store import ReadTx, by
from workers.manager.addresses import is_loopback

_WEIGHT: Final = 10  # of a manager: what agents start from; they learn the rest by themselves


def session_message(
    view: ReadTx, agent: Caller, session_id: str, own_id: str, reached_port: int
) -> api.SessionMessage:
    """The node itself, the managers, the network keys and the root CA.

    `own_id` is this manager's node. Where it listens on every address of its host, at the
    `reached_port`, the agent is told the address by which it came. Loopback leads an agent to its
    own host: only one that came by it is told such an address.
    """
    cluster = next(iter(view.clusters.find()), api.Cluster())
    return api.SessionMessage(
        session_id=session_id,
        node=_whole_node(view.nodes.get(agent.node_id)),
        managers=_managers(view, agent, own_id, reached_port),
        network_bootstrap_keys=cluster.network_bootstrap_keys,
        RootCA=cluster.root_ca.ca_cert,
    )


def tasks_message(view: ReadTx, node_id: str) -> api.TasksMessage:
    """All that the node is to run."""
    tasks = view.tasks.find(by.node(node_id))
    assigned = [prepare_task(task) for task in tasks if task.status.state >= api.TaskState.ASSIGNED]
    return api.TasksMessage(tasks=assigned)


def prepare_task(task: api.Task, *, restarts_locally: bool = False) -> api.Task:
    """The task, with every part that an engine reads, and without what managers noted on it.

    An agent that `restarts_locally` also receives the restart counters.
    """
    is_generic = task.spec.HasField("generic")
    if not (task.networks or is_generic or task.annotations.labels):
        return task
    own = api.Task()
    own.CopyFrom(task)
    labels.strip_internal(own)
    if restarts_locally:
        for name in (labels.RESTART_ATTEMPT, labels.RESTART_FAILURES, labels.RESTART_DELAY):
            if name in task.annotations.labels:
                own.annotations.labels[name] = task.annotations.labels[name]
    for attachment in own.networks:
        networks.complete(attachment)
    if is_generic:
        own.spec.generic.payload.SetInParent()
    return own


def _whole_node(node: api.Node | None) -> api.Node | None:
    if node is None or not (node.attachments or node.HasField("attachment")):
        return node
    own = api.Node()
    own.CopyFrom(node)
    for attachment in own.attachments:
        networks.complete(attachment)
    if own.HasField("attachment"):
        networks.complete(own.attachment)
    return own


def session_fields(cluster: api.Cluster) -> tuple[bytes, list[api.EncryptionKey]]:
    """The part of the cluster that sessions tell."""
    return cluster.root_ca.ca_cert, list(cluster.network_bootstrap_keys)


def incremental_message(
    changes: list[api.AssignmentChange], sequence: int
) -> api.AssignmentsMessage:
    """The next in the chain, after the message of that number."""
    return api.AssignmentsMessage(
        type=api.AssignmentsMessage.Type.INCREMENTAL,
        applies_to=str(sequence),
        results_in=str(sequence + 1),
        changes=changes,
    )


def _managers(
    view: ReadTx, agent: Caller, own_id: str, reached_port: int
) -> list[api.WeightedPeer]:
    found = view.nodes.find(by.role(api.NodeRole.MANAGER))
    addresses = {node.id: node.manager_status.addr for node in found}
    host, port = split_host_port(addresses.get(own_id, ""))
    if agent.server_host and own_id in addresses and (reached_port or is_loopback(host)):
        addresses[own_id] = join_host_port(agent.server_host, reached_port or int(port))
    is_here = is_loopback(split_host_port(agent.remote_addr)[0])
    return [
        api.WeightedPeer(peer=api.Peer(node_id=node_id, addr=addr), weight=_WEIGHT)
        for node_id, addr in addresses.items()
        if addr and (is_here or not is_loopback(split_host_port(addr)[0]))
    ]
