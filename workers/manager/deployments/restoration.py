"""Restore a revision of a stack, for a requested rollback and for an automatic one."""

from collections.abc import Collection, MutableSequence
from random import Random

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote, StackHistory
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import manual_changes
from swarmd.store import WriteTx
from workers.manager.common.history import recording, stack_history
from workers.manager.control import restore
from workers.manager.deployments import changes, job_notices, pruning, retries

Member = Deployment.Member


def restore_stack(
    tx: WriteTx,
    history: StackHistory,
    target: Deployment.Checkpoint,
    note: RevisionNote,
    rng: Random,
    *,
    warnings: MutableSequence[str],
    skipped: Collection[str] = (),
    pruned: Collection[str] = (),
) -> list[Member]:
    """Restore a revision, and return the services that changed, have failed or still roll back."""
    now, before = times.seconds(note.time), changes.by_name(tx, history.name)
    declared = stack_history.declared_replicas(history, target.revision)
    kept = restore.get_revision(history, target.revision).members
    finishing = {
        name: service
        for name, service in before.items()
        if name not in kept and runs.is_scheduled(service) and runs.active(service)
    }
    with recording.batch(tx):
        result = restore.restore_stack(
            tx, history, target, note, rng, skipped={*skipped, *finishing}
        )
        for service in finishing.values():
            pruning.retire(tx, service, pruning.retired_spec(tx, service, ()), note)
        for name, service in sorted(changes.by_name(tx, history.name).items()):
            old, new = (
                manual_changes.scale_of(item.spec) for item in (before.get(name, service), service)
            )
            if new != old:  # The restored count may be a manual one, unlike that of the file.
                last = service.deployed_scale if service.HasField("deployed_scale") else new
                scale = api.Service.Scale(
                    replicas=declared.get(name, last.replicas),
                    stopped=last.stopped if new.stopped == old.stopped else new.stopped,
                )
                recording.record_scale(
                    tx, changes.store_scale(tx, service.id, scale), last.replicas, note
                )
    members = [
        Member(name=name, service_id=service_id, change=Deployment.REMOVE)
        for service_id, name in sorted(result.removed.items(), key=lambda item: item[1])
    ]
    for name, service in sorted(changes.by_name(tx, history.name).items()):
        if name not in pruned:
            warnings.extend(job_notices.describe_schedule(before.get(name), service))
        member = Member(pending=name in skipped)
        changes.observe(tx, member, service)
        if name in finishing:
            member.change = Deployment.REMOVE
        elif service.id in result.created:
            member.change = Deployment.CREATE
        elif service.id in result.updated or member.pending:
            member.change = Deployment.RESTORE
        elif not (
            services.rolling_back(service) or retries.is_needed_in_rollback(tx, service, now)
        ):
            continue
        members.append(member)
    return members
