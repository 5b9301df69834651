"""The store changes that pair the two nodes of a host, and that choose the one that stays."""

from swarmd import api
from swarmd.api import networks, nodes, tasks, times
from swarmd.errors import FailedPreconditionError
from swarmd.rules.scheduling import pairs
from swarmd.store import WriteTx, by
from workers.manager.orchestrators.transfers import sync_pair


def pair(tx: WriteTx, first_id: str, second_id: str) -> None:
    """Pair two nodes. The newer one becomes the standby, with the older one's settings."""
    both = [tx.nodes.copy(first_id), tx.nodes.copy(second_id)]
    if [pairs.partner_id(node) for node in both] == [second_id, first_id]:
        return
    old, new = sorted(both, key=lambda node: times.seconds(node.meta.created_at))
    _check(tx, old, new)
    host_ids = {old.id, new.id, *pairs.aliases(old), *pairs.aliases(new)}
    shared = {**new.spec.annotations.labels, **old.spec.annotations.labels}
    new.spec.availability = old.spec.availability
    for node, partner in ((old, new), (new, old)):
        labels = node.spec.annotations.labels
        labels.update(shared)
        labels[pairs.PARTNER] = partner.id
        labels[pairs.ALIASES] = " ".join(sorted(host_ids - {node.id}))
        tx.nodes.update(node)
        sync_pair(tx, node.id)
    _set_standby(tx, new.id, old.id)


def _check(tx: WriteTx, old: api.Node, new: api.Node) -> None:
    for node in (old, new):
        if not nodes.is_described(node):
            raise FailedPreconditionError(f"node {node.id} has not connected yet: try again")
        if (partner := tx.nodes.get(pairs.partner_id(node))) and partner.id not in (old.id, new.id):
            raise FailedPreconditionError(
                f"node {node.id} is already paired with {partner.id}: remove that node first"
            )
    if nodes.is_foreign(old) == nodes.is_foreign(new):
        raise FailedPreconditionError(
            f"cannot pair {old.id} with {new.id}: one must be a Docker Engine, and the other a"
            " swarmd node on the same host"
        )


def vacate(tx: WriteTx, node_id: str) -> list[str]:
    """Make a paired node the standby. Raise an error if some of its tasks could not leave it."""
    node = tx.nodes.copy(node_id)
    hostname = node.description.hostname
    if tx.nodes.get(pairs.partner_id(node)) is None:
        raise FailedPreconditionError(f"{hostname} is not paired: run `swarmctl node pair` first")
    if nodes.is_manager(node):
        raise FailedPreconditionError(
            f"the swarmd node of {hostname} is a manager: demote it first"
        )
    staying = {
        task.service_annotations.name or f"container {task.spec.attachment.container_id[:12]}"
        for task in tx.tasks.find(by.node(node_id))
        if tasks.is_assigned(task) and tasks.is_wanted_job(task) and pairs.task_driver(task)
    }
    if staying:
        is_engine = nodes.is_foreign(node)
        provider = networks.PROVIDER_NAMES[networks.OVERLAY if is_engine else networks.NODES]
        raise FailedPreconditionError(
            f"{hostname} has tasks that only {provider} can run: {', '.join(sorted(staying))}. Run"
            f" `swarmctl network move --all{'' if is_engine else ' --to engines'}` first, or remove"
            " them"
        )
    _set_standby(tx, node_id, pairs.partner_id(node))
    return []


def _set_standby(tx: WriteTx, standby_id: str, partner_id: str) -> None:
    standby, partner = tx.nodes.copy(standby_id), tx.nodes.copy(partner_id)
    standby.spec.annotations.labels[pairs.STANDBY] = "true"
    partner.spec.annotations.labels.pop(pairs.STANDBY, None)
    tx.nodes.update(standby)
    tx.nodes.update(partner)
