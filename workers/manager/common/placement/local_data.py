"""Rules for replicas that have data on their node, but are not pinned to it."""

from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels
from swarmd.rules.lifecycle import moves, node_loss
from swarmd.rules.replicas import traits
from swarmd.rules.scheduling import node_problems, pairs
from swarmd.rules.scheduling.engines import EngineKind, engine_of
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.placement import fit

WAIT_SECONDS: Final = 300.0
"""The default wait for a node in an outage, which is long enough for a reboot."""


def is_used_by(spec: api.ServiceSpec) -> bool:
    """Return whether the spec is that of a replicated service with local data."""
    return spec.HasField("replicated") and bool(traits.local_data(traits.task_of(spec)))


def is_crowded_out(tx: ReadTx, task: api.Task, node: api.Node) -> bool:
    """Return whether other replicas take all places that the task's spec allows on the node."""
    if not (limit := traits.limit_per_node(task)):
        return False
    peers = tx.tasks.find(by.all_of(by.node(node.id), by.service(task.service_id)))
    return len({peer.slot for peer in peers if tasks.is_wanted(peer)} - {task.slot}) >= limit


def node_id(tx: ReadTx, task: api.Task) -> str:
    """Return the node that has the data of a new task's replica, or "" if there is none."""
    previous = TaskLabel.PREVIOUS_NODE.read(task)
    if not previous or not traits.local_data(task):
        return ""
    source = tx.tasks.get(moves.source_id(task))  # in a rebalance, the label is the destination
    return source.node_id if source and TaskLabel.MOVE_TO.is_set(source) else previous


def wait_seconds(service: api.Service | None) -> float:
    """Return how long the service's replicas wait through an outage of their data's node."""
    delay = node_loss.explicit_delay(service.spec) if service else 0.0
    return WAIT_SECONDS if delay is None else delay


def may_return(task: api.Task, node: api.Node) -> bool:
    """Return False if the node is lost or drained, or if the constraints exclude it."""
    is_lost = nodes.is_down(node) and not (
        nodes.announced_shutdown(node) or nodes.is_rebooting(node)
    )
    return not (is_lost or nodes.is_drained(node)) and fit.satisfies(task.spec, node)


def is_in_outage(task: api.Task, node: api.Node) -> bool:
    """Return whether the node or the task's engine is stopped, as during a reboot or an upgrade."""
    engine = engine_of(task)
    has_engine = engine is None or nodes.is_foreign(node) or nodes.has_engine(node, engine)
    if not nodes.is_ready(node) or not has_engine:
        return True
    is_unreachable = node_problems.ProblemKind.CONTAINERS in node_problems.of(node)
    return is_unreachable and engine is EngineKind.DOCKER


def left_behind(tx: ReadTx, task: api.Task) -> str:
    """Return a notice if a new task is assigned to another host than its data, or ""."""
    source_id = node_id(tx, task)
    if source_id in ("", task.node_id) or (node := tx.nodes.get(task.node_id)) is None:
        return ""
    if source_id in (pairs.partner_id(node), *pairs.aliases(node)):
        return ""
    return notice(task, tx.nodes.get(source_id) or api.Node(id=source_id))


def mark_loss(tx: ReadTx, task: api.Task) -> None:
    """Label a newly assigned task if a failure has separated it from its data.

    A path that several replicas use does not count, because it is probably shared storage. With
    `swarmd.pin` set to false, the user has accepted the loss.
    """
    source = tx.nodes.get(node_id(tx, task))
    if source is None or nodes.is_drained(source) or not is_in_outage(task, source):
        return
    if labels.PIN in task.service_annotations.labels or not fit.satisfies(task.spec, source):
        return
    names = {item.source for item in task.spec.container.mounts if item.type == api.Mount.VOLUME}
    service = tx.services.get(task.service_id)
    is_single = service is not None and service.spec.replicated.replicas == 1
    if (is_single or names.intersection(traits.local_data(task))) and (
        text := left_behind(tx, task)
    ):
        TaskLabel.LEFT_DATA.write(task, text)


def notice(task: api.Task, source: api.Node) -> str:
    """Describe the data that stays behind if the task's replica leaves a node, if it has any."""
    data = ", ".join(traits.local_data(task))
    return data and _describe(data, source)


def left_by_update(tx: ReadTx, old: api.Task, service: api.Service) -> str:
    """Return a notice if an update to the service's spec separates a replica from its data."""
    if (node := tx.nodes.get(old.node_id)) is None or not traits.local_data(old):
        return ""
    new = traits.task_of(service.spec)
    new.service_id, new.slot = service.id, old.slot
    may_leave = services.is_global(service) or not options.of_task(new).pin
    if may_leave and not fit.satisfies(new.spec, node):
        return notice(old, node)
    if may_leave and is_crowded_out(tx, new, node):
        return f"if the limit per node moves it, {notice(old, node)}"
    unused = ", ".join(
        name for name in traits.local_data(old) if name not in traits.local_data(new)
    )
    return unused and f"{_describe(unused, node)} and is no longer mounted"


def _describe(data: str, node: api.Node) -> str:
    return f"its data ({data}) stays behind on {node.description.hostname or node.id}"
