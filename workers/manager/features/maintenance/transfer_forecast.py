"""Prediction of the transfers that a change causes, and of the harm that they could do."""

from collections.abc import Callable, Iterator
from random import Random

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.protos.maintenance_pb2 import TaskChange, TransferResponse
from swarmd.common.clock import Clock
from swarmd.rules.replicas import traits
from swarmd.rules.runtime import anonymous_volumes
from swarmd.rules.scheduling import pairs
from swarmd.store import ReadTx, Store, WriteTx
from workers.manager.features.maintenance import forecast
from workers.manager.orchestrators import transfers

Edit = Callable[[WriteTx], list[str]]
"""A store change that returns its own risks."""


async def predict(
    snapshot: forecast.Snapshot, edit: Edit, clock: Clock, rng: Random
) -> TransferResponse:
    """Apply the edit to a copy of the store, and return what would happen to each task."""
    async with Store(snapshot.to_backend(), clock) as store:
        risks, tx = await store.update(edit), store.view()
        planned = transfers.plan(tx, tx.services.find(), clock.now(), rng)
        done = await forecast.apply(store, planned)
        await forecast.settle(store, clock, rng)
        changes = []
        for old, created in filter(None, done):
            new = tx.tasks.get(created.id) or created
            changes.append(describe(old, new))
            risks += _find_risks(tx, old, new)
        changes.sort(key=lambda change: (change.service_name, change.slot, change.from_node_id))
        return TransferResponse(changes=changes, risks=list(dict.fromkeys(risks)))


def describe(old: api.Task, new: api.Task) -> TaskChange:
    """Describe where a replacement is scheduled, or why it is not."""
    is_placed = tasks.is_assigned(new)
    return TaskChange(
        action=TaskChange.MOVE if is_placed else TaskChange.UNAVAILABLE,
        service_id=new.service_id,
        service_name=new.service_annotations.name,
        slot=new.slot,
        task_id=old.id,
        from_node_id=old.node_id,
        to_node_id=new.node_id if is_placed else "",
        reason="" if is_placed else new.status.err,
    )


def _find_risks(tx: ReadTx, old: api.Task, new: api.Task) -> Iterator[str]:
    node, service = tx.nodes.get(old.node_id), tx.services.get(old.service_id)
    if node is None or service is None or not tasks.is_assigned(old):
        return
    name, hostname = service.spec.annotations.name, node.description.hostname
    if not tasks.is_assigned(new):
        yield f"service {name} would have no node: {new.status.err}"
    elif data := traits.local_data(old):
        if new.node_id not in (node.id, pairs.partner_id(node)):
            yield f"service {name} would leave {data[0]} on {hostname}: check its constraints"
        elif any(".Node.ID" in source for source in data):
            yield f"service {name} would get an empty volume: replace .Node.ID in the volume's name"
    reporter = tx.nodes.get(pairs.partner_id(node)) if nodes.is_foreign(node) else node
    reported = anonymous_volumes.reported(reporter, service.id)
    if loss := anonymous_volumes.describe_loss(old.spec, reported):
        yield f"service {name} {loss}"
    if not nodes.is_ready(node):
        yield f"the tasks of {hostname} could run twice: wait until node {node.id} is ready"
    if services.is_job(service):
        yield f"job {name} would be interrupted and run again: wait until it has finished"
    elif services.update_in_progress(service):
        yield f"service {name} is being updated: wait until the update has finished"
