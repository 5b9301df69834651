"""Read and record the state of the services that a deployment changes."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.history import migrations, service_history, stack_history
from workers.manager.orchestrators import start_order

Member = Deployment.Member
# A transaction must stay small and short. It stores each spec up to four times.
_MAX_BATCH_SERVICES: Final = 50
_MAX_BATCH_BYTES: Final = 200 << 10


def new_note(
    deployment: Deployment, cause: RevisionNote.Cause.ValueType, now: float
) -> RevisionNote:
    return RevisionNote(cause=cause, time=times.timestamp(now), origin=deployment.origin)


def batch(
    tx: ReadTx, members: Iterable[Member], specs: Mapping[str, api.ServiceSpec]
) -> Iterator[Member]:
    """Yield the first members, for as long as their changes fit into a transaction."""
    size = 0
    for index, member in enumerate(islice(members, _MAX_BATCH_SERVICES)):
        written = tx.services.get(member.service_id), specs.get(member.name)
        size += max((item.ByteSize() for item in written if item is not None), default=0)
        if index and size > _MAX_BATCH_BYTES:
            return
        yield member


def hold(tx: WriteTx, service_id: str) -> api.Service:
    """Record that a deployment has stopped the service, and not an operator."""
    service = tx.services.copy(service_id)
    service.deployed_scale.stopped = service.deployed_scale.held = True
    return tx.services.update(service)


def lacks_scale(member: Member, service: api.Service) -> bool:
    """Return whether the service has yet to store the scale that its file declares."""
    is_stored = service.HasField("deployed_scale") and service.deployed_scale == member.declared
    return member.HasField("declared") and not is_stored


def store_scale(tx: WriteTx, service_id: str, scale: api.Service.Scale) -> api.Service:
    service = tx.services.copy(service_id)
    service.deployed_scale.CopyFrom(scale)
    return tx.services.update(service)


def observe(tx: ReadTx, member: Member, service: api.Service) -> None:
    """Record the state in which the deployment leaves a service."""
    member.name, member.service_id = service.spec.annotations.name, service.id
    member.spec_version = service.spec_version.index
    member.revision = service_history.read(tx, service)[-1].number
    member.stopped = stopping.is_stopped(service.spec)


def by_name(tx: ReadTx, stack: str) -> dict[str, api.Service]:
    return {item.spec.annotations.name: item for item in stack_history.list_services(tx, stack)}


def running_migrations(tx: ReadTx, stack: str) -> set[str]:
    """Return the names of the services that run to completion and have a running task."""
    return {name for name, item in by_name(tx, stack).items() if is_running_migration(tx, item)}


def is_running_migration(tx: ReadTx, service: api.Service) -> bool:
    own = [] if runs.is_scheduled(service) else tx.tasks.find(by.service(service.id))
    # The label remains if the deployment has ended before it added the migration's dependents.
    runs_once = migrations.runs_once(tx, service)
    return any((runs_once or tasks.runs_once(task)) and _is_started(tx, task) for task in own)


def _is_started(tx: ReadTx, task: api.Task) -> bool:
    """Return whether the task runs, or may start before its node learns of a change."""
    is_wanted = task.desired_state >= api.TaskState.RUNNING and tasks.is_wanted_job(task)
    return is_wanted and start_order.holds_slot(tx, task)


def add_member(
    tx: ReadTx, deployment: Deployment, service: api.Service, change: Deployment.Change.ValueType
) -> Member:
    member = deployment.members.add(change=change, pending=bool(change))
    observe(tx, member, service)
    return member
