"""Adapt the objects of an imported swarm to a cluster with a single swarmd manager.

- The local node keeps its ID and labels. Its containers stopped with Docker Engine, so its tasks
  are orphaned, and labelled so that their replacements return to this host.
- Other managers are removed, because SwarmKit cannot share a store with swarmd. Their certificates
  are revoked and their tasks are replaced.
- Workers keep their certificates and their running tasks.
- All other objects are kept. Unsupported features are reported in notes.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import networks, nodes, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.cli.migration import duplicates
from swarmd.cli.migration.source_cluster import ImportNote
from swarmd.errors import CorruptStateError
from swarmd.rules import defaults

_ORPHANED_MESSAGE: Final = "the task's manager node was replaced when the swarm was imported"
_INGRESS: Final = api.PortConfig.PublishMode.INGRESS


class AdaptedCluster(NamedTuple):
    """The store contents to write, and the notes to show to the user."""

    store: api.StoreSnapshot
    cluster: api.Cluster
    notes: list[ImportNote]


def adapt(
    source: api.StoreSnapshot, local_node_id: str, location: str, now: float
) -> AdaptedCluster:
    """Return a copy of `source` in which the local node is the only manager.

    Raises CorruptStateError, naming `location`, if the cluster or the local node is missing.
    """
    store = api.StoreSnapshot()
    store.CopyFrom(source)
    cluster = _find_cluster(store, location)
    if local_node_id not in {node.id for node in store.nodes}:
        raise CorruptStateError(
            f"{location} has no node {local_node_id}, which the certificate names"
        )
    managers = [node for node in store.nodes if nodes.is_manager(node) and node.id != local_node_id]
    removed_ids = {node.id for node in managers}
    counts = _orphan_tasks(store, {local_node_id, *removed_ids}, now)
    notes = list(_manager_notes(managers, counts))
    for node_id in sorted(removed_ids):
        cluster.blacklisted_certificates[node_id].Clear()
    remaining = [node for node in store.nodes if node.id not in removed_ids]
    del store.nodes[:]
    store.nodes.extend(remaining)
    for node in store.nodes:
        if node.id != local_node_id and node.spec.desired_role == api.NodeRole.MANAGER:
            node.spec.desired_role = api.NodeRole.WORKER
            notes.append(ImportNote(_format_node(node), "was being promoted and remains a worker"))
        if node.id != local_node_id and nodes.is_down(node):
            fix = f"if it is gone for good, run `swarmctl node rm {node.id}`"
            notes.append(ImportNote(_format_node(node), f"is down: {fix}"))
    notes += [*_cluster_notes(cluster), *duplicates.resolve(store)]
    notes += [*_network_notes(store), *_service_notes(store)]
    notes += [*_volume_notes(store), *_attachment_notes(source, local_node_id)]
    return AdaptedCluster(store, cluster, notes)


def _find_cluster(store: api.StoreSnapshot, location: str) -> api.Cluster:
    for cluster in store.clusters:
        if cluster.spec.annotations.name == defaults.CLUSTER_NAME:
            return cluster
    raise CorruptStateError(f"{location} contains no cluster")


def _orphan_tasks(store: api.StoreSnapshot, node_ids: set[str], now: float) -> dict[str, int]:
    """Orphan the unfinished tasks of the nodes, and return the count for each node."""
    counts: dict[str, int] = {}
    status = api.TaskStatus(
        timestamp=times.timestamp(now), state=api.TaskState.ORPHANED, message=_ORPHANED_MESSAGE
    )
    for task in store.tasks:
        if task.node_id in node_ids and tasks.is_wanted_job(task):
            TaskLabel.HOST.write(task, task.node_id)
        if task.node_id in node_ids and task.status.state < api.TaskState.COMPLETE:
            counts[task.node_id] = counts.get(task.node_id, 0) + 1
            task.status.CopyFrom(status)
            task.desired_state = max(task.desired_state, api.TaskState.SHUTDOWN)
    return counts


def _manager_notes(managers: Iterable[api.Node], counts: dict[str, int]) -> Iterator[ImportNote]:
    for node in managers:
        labels = ", ".join(f"{k}={v}" for k, v in sorted(node.spec.annotations.labels.items()))
        yield ImportNote(
            _format_node(node),
            f"this manager was removed ({_format_task_count(counts.get(node.id, 0))} replaced"
            + (f"; labels {labels}" if labels else "")
            + "): run `docker swarm leave --force` on it, then join it as a worker",
        )


def _cluster_notes(cluster: api.Cluster) -> Iterator[ImportNote]:
    if not cluster.root_ca.ca_key and not cluster.spec.ca_config.external_cas:
        yield ImportNote("root CA", "the key is missing: nodes cannot join or renew certificates")
    if cluster.spec.ca_config.external_cas:
        yield ImportNote("root CA", "the external CA must be reachable from this host")
    if cluster.fips:
        yield ImportNote("FIPS mode", "not enforced by swarmd")
    if cluster.spec.encryption_config.auto_lock_managers:
        yield ImportNote(
            "autolock", "remains enabled with the same key: run `swarmd unlock` after each start"
        )


def _network_notes(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    for network in store.networks:
        if (
            networks.is_ingress(network)
            or networks.is_predefined(network)
            or networks.spans_nodes(network)
            or networks.is_local(network)
        ):
            continue
        driver = network.spec.driver_config.name or network.driver_state.name or "overlay"
        yield ImportNote(
            f"network {network.spec.annotations.name} ({driver})",
            "kept for the tasks already attached to it; new tasks cannot attach",
        )


def _service_notes(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    names = {network.id: network.spec.annotations.name for network in store.networks}
    supported = {
        network.id
        for network in store.networks
        if networks.is_predefined(network)
        or networks.spans_nodes(network)
        or networks.is_local(network)
    }
    has_mesh = any(
        networks.is_ingress(network) and network.id in supported for network in store.networks
    )
    for service in store.services:
        subject = f"service {service.spec.annotations.name}"
        attachments = service.spec.task.networks or service.spec.networks
        if unsupported := [config for config in attachments if config.target not in supported]:
            network_names = ", ".join(
                names.get(config.target, config.target) for config in unsupported
            )
            yield ImportNote(
                subject,
                f"keeps running, but new tasks stay pending: no network driver for {network_names}",
            )
        ingress_ports = [
            port.published_port for port in service.endpoint.ports if port.publish_mode == _INGRESS
        ]
        if ingress_ports and not has_mesh:
            ports = ", ".join(map(str, sorted(ingress_ports)))
            yield ImportNote(
                subject, f"no routing mesh for new tasks: publish {ports} with mode=host"
            )
        if service.spec.task.WhichOneof("runtime") == "generic":
            kind = service.spec.task.generic.kind or "generic"
            yield ImportNote(subject, f"uses the {kind} runtime, which only Docker workers can run")


def _volume_notes(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    for volume in store.volumes:
        name, driver = volume.spec.annotations.name, volume.spec.driver.name
        yield ImportNote(f"volume {name}", f"needs its plugin: --csi-plugin {driver}=SOCKET")


def _attachment_notes(store: api.StoreSnapshot, node_id: str) -> Iterator[ImportNote]:
    for task in filter(tasks.is_assigned, store.tasks):
        if task.node_id == node_id and task.spec.HasField("attachment"):
            yield ImportNote(
                f"container {task.spec.attachment.container_id[:12]}",
                "has no service and loses its overlay network: create it again after the"
                f" migration, {networks.SOCKET_ADVICE}",
            )


def _format_node(node: api.Node) -> str:
    return f"node {node.id} ({node.description.hostname or 'no name'})"


def _format_task_count(count: int) -> str:
    return f"{count} task" if count == 1 else f"{count} tasks"
