"""Rules for replicas that have data on their node, but are not pinned to it."""

from typing import Final

from swarmd import api
from swarmd.api import nodes, tasks, volumes
from swarmd.api.conditions import TaskLabel
from swarmd.api.lifecycle import moves, node_loss
from swarmd.api.scheduling import node_problems, pairs
from swarmd.api.scheduling.engines import EngineKind, engine_of
from swarmd.api.settings import options
from swarmd.store import ReadTx
from workers.manager.placement import fit

WAIT_SECONDS: Final = 300.0
"""The default wait for a node in an outage, which is long enough for a reboot."""


def names(task: api.Task) -> list[str]:
    """Return the volumes, bind mounts and state directories that another host would lack."""
    states = options.of_task(task).state_directory if tasks.is_host_process(task) else ()
    return [*volumes.local_data(task.spec), *states]


def node_id(tx: ReadTx, task: api.Task) -> str:
    """Return the node that has the data of a new task's replica, or "" if there is none."""
    previous = TaskLabel.PREVIOUS_NODE.read(task)
    if not previous or not names(task):
        return ""
    source = tx.tasks.get(moves.source_id(task))  # in a rebalance, the label is the destination
    return source.node_id if source and TaskLabel.MOVE_TO.is_set(source) else previous


def wait_seconds(service: api.Service | None) -> float:
    """Return how long the service's replicas wait for the node that has their data."""
    delay = node_loss.explicit_delay(service.spec) if service else 0.0
    return WAIT_SECONDS if delay is None else delay


def may_return(task: api.Task, node: api.Node) -> bool:
    """Return False if the node is lost, or if an operator has excluded it."""
    is_lost = nodes.is_down(node) and not nodes.announced_shutdown(node)
    return nodes.is_active(node) and not is_lost and fit.satisfies(task.spec, node)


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


def notice(task: api.Task, source: api.Node) -> str:
    """Describe the data that stays behind if the task's replica leaves a node, if it has any."""
    data = ", ".join(names(task))
    return data and f"its data ({data}) stays behind on {source.description.hostname or source.id}"
