"""Take a service out of use, and keep it until its deployment has succeeded."""

from collections.abc import Collection
from typing import Final

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import deployments
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.store import ReadTx, WriteTx
from workers.manager.common.history import migrations, record_removal, recording
from workers.manager.control import service_writes
from workers.manager.deployments import changes

_ADDRESS_OPTIONS: Final = ("domain", "listen", "socket")
"""Prefixes of the options that give a service an address."""


def claims(spec: api.ServiceSpec) -> set[object]:
    """Return the data and addresses that two services may be unable to have at once.

    The command stands for those that a program takes without declaring them.
    """
    container, state_directory = spec.task.container, options.of_service(spec).state_directory
    return {
        *_addresses(spec),
        *replica_data.directories_of(spec),
        *(mount.source for mount in container.mounts if mount.source and not mount.readonly),
        *([("state", state_directory)] if state_directory else ()),
        (container.image.partition("@")[0], *container.command, *container.args),
    }


def _addresses(spec: api.ServiceSpec) -> set[object]:
    values = options.of_service(spec)
    ports = {port.published_port for port in spec.endpoint.ports}
    sockets = {getattr(address, "port", address) for address in values.socket}
    return {*ports, *sockets, *values.domains} - {0}


def retired_spec(
    tx: ReadTx, service: api.Service, successors: Collection[api.ServiceSpec]
) -> api.ServiceSpec:
    """Return the spec with which a service stops, or a job starts no further run."""
    spec = api.ServiceSpec()
    spec.CopyFrom(service.spec)
    if runs.has_schedule(service):
        spec.annotations.labels[labels.CRON_PAUSED] = "true"  # A stop would cancel the active run.
    if runs.is_scheduled(service) or migrations.runs_once(tx, service):
        return spec  # The start of a stopped migration would repeat it.
    if (own := _addresses(spec)) and any(own & _addresses(other) for other in successors):
        spec.ClearField("endpoint")
        for option in options.OPTIONS.values():
            if option.name.startswith(_ADDRESS_OPTIONS):
                options.set_option(spec, option, "")
    return spec if stopping.is_off(spec) else stopping.stopped(spec)


def retire(
    tx: WriteTx, service: api.Service, spec: api.ServiceSpec, note: RevisionNote
) -> api.Service:
    """Give a pruned service its last spec. A rollback or the next deployment undoes the stop."""
    if spec == service.spec:
        return service
    retired = service_writes.set_spec(tx, service, spec, note, is_deployment=True)
    if stopping.is_stopped(spec) and not stopping.is_stopped(service.spec):
        return changes.hold(tx, service.id)
    return retired


def delete_pruned(tx: WriteTx, deployment: Deployment, now: float) -> bool:
    """Delete the next of the services that are out of use, and return whether none is left."""
    cause = RevisionNote.STACK_ROLLBACK if deployment.restored else RevisionNote.UPDATE
    note = changes.new_note(deployment, cause, now)
    note.restored = deployment.restored
    pruned = [
        member
        for member in deployments.current_members(deployment)
        if member.change == Deployment.REMOVE and tx.services.get(member.service_id)
    ]
    deleted = list(changes.batch(tx, pruned, {}))
    with recording.batch(tx):
        for member in deleted:
            record_removal(tx, service_writes.get_service(tx, member.service_id), note)
    return len(deleted) == len(pruned)
