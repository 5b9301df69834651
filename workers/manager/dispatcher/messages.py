"""Construction of the messages that are sent to agents.

Docker Engine agents crash if certain optional fields are unset. These fields are always filled in:
those of task and node network attachments, and the payload of a generic runtime.
"""

from os.path import normpath
from typing import Final

from swarmd import api
from swarmd.api import networks, task_labels, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rpc.sockets import is_loopback, join_host_port, split_host_port
from swarmd.rules.scheduling import pairs
from swarmd.rules.settings import options
from swarmd.security.identity import Caller
from swarmd.store import ReadTx, by

_DOCKER_SOCKETS: Final = ("/var/run/docker.sock", "/run/docker.sock")
_WEIGHT: Final = 10  # initial weight of a manager, which agents then adjust


def session_message(
    view: ReadTx, agent: Caller, session_id: str, own_id: str, wildcard_port: int
) -> api.SessionMessage:
    """Build a session message with the node, the managers, the network keys and the root CA.

    `own_id` is this manager's node ID. If it listens on all addresses at `wildcard_port`, it is
    listed with the address that the agent connected to. Loopback addresses are only sent to agents
    that connected over loopback.
    """
    cluster = next(iter(view.clusters.find()), api.Cluster())
    return api.SessionMessage(
        session_id=session_id,
        node=_prepare_node(view.nodes.get(agent.node_id)),
        managers=_list_managers(view, agent, own_id, wildcard_port),
        network_bootstrap_keys=cluster.network_bootstrap_keys,
        RootCA=cluster.root_ca.ca_cert,
    )


def tasks_message(view: ReadTx, node_id: str) -> api.TasksMessage:
    """Build a message with all tasks that are assigned to the node."""
    found = view.tasks.find(by.node(node_id))
    assigned = [prepare_task(task) for task in found if task.status.state >= api.TaskState.ASSIGNED]
    return api.TasksMessage(tasks=assigned)


def prepare_task(task: api.Task, *, restarts_locally: bool = False) -> api.Task:
    """Fill in the fields that Docker Engine requires and remove internal labels.

    An agent that `restarts_locally` also receives the restart counters. A host process keeps the
    label that makes its agent reject it before the task that it replaces has stopped.
    """
    is_generic = task.spec.HasField("generic")
    if not (task.networks or is_generic or task.annotations.labels):
        return task
    copy = api.Task()
    copy.CopyFrom(task)
    task_labels.strip_labels(copy)
    TaskLabel.AWAITS_BOOT.copy(task, copy)
    if TaskLabel.EXCLUSIVE.read(task):
        TaskLabel.EXCLUSIVE.copy(task, copy)
    if tasks.is_host_process(task):
        for text_label in (TaskLabel.REPLACES, TaskLabel.DATA, TaskLabel.DATA_STAMP):
            text_label.copy(task, copy)
    if restarts_locally:
        for label in (
            TaskLabel.RESTART_ATTEMPT,
            TaskLabel.RESTART_FAILURES,
            TaskLabel.RESTART_DELAY,
            TaskLabel.RUNS_ONCE,
        ):
            label.copy(task, copy)
    for attachment in copy.networks:
        networks.complete(attachment)
    if is_generic:
        copy.spec.generic.payload.SetInParent()
    return copy


def with_cluster_socket(task: api.Task, manager_id: str) -> api.Task:
    """Mount a manager's Engine API in place of its partner's socket, which is only a worker's."""
    if options.of_task(task).docker_socket is not options.DockerSocket.CLUSTER:
        return task
    copy = api.Task()
    copy.CopyFrom(task)
    for mount in copy.spec.container.mounts:
        if mount.type == api.Mount.BIND and normpath(mount.source) in _DOCKER_SOCKETS:
            mount.source = str(pairs.socket_path(manager_id))
    return copy


def _prepare_node(node: api.Node | None) -> api.Node | None:
    if node is None or not (node.attachments or node.HasField("attachment")):
        return node
    copy = api.Node()
    copy.CopyFrom(node)
    for attachment in copy.attachments:
        networks.complete(attachment)
    if copy.HasField("attachment"):
        networks.complete(copy.attachment)
    return copy


def session_fields(cluster: api.Cluster) -> tuple[bytes, list[api.EncryptionKey]]:
    """Return the cluster fields that session messages contain."""
    return cluster.root_ca.ca_cert, list(cluster.network_bootstrap_keys)


def incremental_message(
    changes: list[api.AssignmentChange], sequence: int
) -> api.AssignmentsMessage:
    """Build the incremental message that follows message number `sequence`."""
    return api.AssignmentsMessage(
        type=api.AssignmentsMessage.Type.INCREMENTAL,
        applies_to=str(sequence),
        results_in=str(sequence + 1),
        changes=changes,
    )


def _list_managers(
    view: ReadTx, agent: Caller, own_id: str, wildcard_port: int
) -> list[api.WeightedPeer]:
    managers = view.nodes.find(by.role(api.NodeRole.MANAGER))
    addresses = {node.id: node.manager_status.addr for node in managers}
    host, port = split_host_port(addresses.get(own_id, ""))
    if agent.server_host and own_id in addresses and (wildcard_port or is_loopback(host)):
        addresses[own_id] = join_host_port(agent.server_host, wildcard_port or int(port))
    is_local = is_loopback(split_host_port(agent.remote_addr)[0])
    return [
        api.WeightedPeer(peer=api.Peer(node_id=node_id, addr=addr), weight=_WEIGHT)
        for node_id, addr in addresses.items()
        if addr and (is_local or not is_loopback(split_host_port(addr)[0]))
    ]
