"""Keep the release of a failed or cancelled deployment from spreading afterwards.

A replica or job that has started the release keeps it, because it may have changed its data. For
the others, an update is paused, a scheduled job gets its previous spec, and a job or new service
is stopped. Managers of all releases honor these states.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.common import ids
from swarmd.errors import SwarmError
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import canaries, deployments
from swarmd.store import WriteTx, by, get_cluster
from workers.manager.common import slots
from workers.manager.common.history import migrations, service_history, stack_history
from workers.manager.common.placement import outages, unfinished_updates
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.common.slots import Slot
from workers.manager.control import restore, service_writes
from workers.manager.deployments import changes, pruning
from workers.manager.orchestrators import new_task, versions
from workers.manager.orchestrators.replica_restarts import replacements

_MAX_BATCH_BYTES: Final = 100 << 10  # each object is written up to four times
_MAX_WARNINGS: Final = 20
_Update = api.UpdateStatus.UpdateState


@dataclass(slots=True)
class Halt:
    """One transaction that halts the services of a deployment whose `ending` is set."""

    tx: WriteTx
    deployment: Deployment
    now: float
    rng: Random

    def apply(self) -> bool:
        """Make as many changes as fit into the transaction, and return whether none is left."""
        size = 0
        for member in deployments.current_members(self.deployment):
            if member.halted or member.stopped or member.pending or not member.change:
                continue
            for written in self._halt(member):
                size += written.ByteSize()
                if size > _MAX_BATCH_BYTES:
                    return False
            member.halted = True
        return True

    def _halt(self, member: Deployment.Member) -> Iterator[api.Service | api.Task]:
        """Change a service, and yield each changed object. Repeating this changes nothing."""
        service, deployment = self.tx.services.get(member.service_id), self.deployment
        if service is None or canaries.is_active(service) or stopping.is_off(service.spec):
            return
        if tasks.are_all_stopped(service, self.tx.tasks.find(by.service(service.id))):
            return  # the next deployment would start a service that is held
        revision = service_history.read(self.tx, service)[-1].number
        if revision != member.revision and service.spec_version.index != member.spec_version:
            return  # it has rolled back, or another client has changed it
        if (
            deployment.state == Deployment.ROLLING_BACK
            or deployment.action in deployments.OPERATIONS
        ):
            if deployment.ending == Deployment.CANCELLED:
                yield from self._pause(service)
        elif not (services.is_job(service) or self._is_new(service, member)):
            yield from self._halt_update(service)
        elif deployment.action == Deployment.DEPLOY:
            yield from self._hold(service, member)

    def _is_new(self, service: api.Service, member: Deployment.Member) -> bool:
        """Return whether the service replaces no task, because it was just created or started."""
        wanted = slots.desired(self.tx.tasks.find(by.service(service.id)))
        return not service.HasField("update_status") and all(
            task.spec_version.index >= member.spec_version
            or not (self._is_old(service, task) or _was_attempted(task))  # an earlier, equal spec
            for task in wanted
        )

    def _halt_update(self, service: api.Service) -> Iterator[api.Service | api.Task]:
        grouped = slots.group(service, self.tx.tasks.find(by.service(service.id))).values()
        unreached = [slot for slot in grouped if self._is_unreached(service, slot)]
        # An update that has reached every replica continues, so that its failure action applies.
        if unreached or self.deployment.ending == Deployment.CANCELLED:
            yield from self._pause(service)
        service = service_writes.get_service(self.tx, service.id)
        if service.update_status.state == _Update.PAUSED:
            for slot in unreached:
                yield from self._withdraw(service, slot)
        elif services.update_in_progress(service):
            self._warn(service, "has already started the new spec on every replica, and keeps it")

    def _is_unreached(self, service: api.Service, slot: Slot) -> bool:
        """Return whether a replica still has its old task, or has yet to start a new one."""
        new = [task for task in slot if not self._is_old(service, task)]
        wanted = slots.desired(slot)
        has_old = any(task not in new for task in wanted)
        return has_old or (bool(wanted) and not any(map(_was_attempted, new)))

    def _is_old(self, service: api.Service, task: api.Task) -> bool:
        return is_dirty(service, task, self.tx.nodes.get(task.node_id))

    def _pause(self, service: api.Service) -> Iterator[api.Service]:
        if services.update_paused(service) or services.is_job(service):
            return
        wanted = slots.desired(self.tx.tasks.find(by.service(service.id)))
        # A completed update may have left out the replicas of unavailable nodes.
        if not (
            unfinished_updates.is_unfinished(self.tx, service, self.now)
            or outages.absent_slots(self.tx, service)
            or (
                not service.HasField("update_status")
                and any(self._is_old(service, task) for task in wanted)
            )
        ):
            return
        paused, is_rollback = self.tx.services.copy(service.id), services.rolling_back(service)
        status, reason = paused.update_status, "paused because its deployment failed"
        if self.deployment.ending == Deployment.CANCELLED:
            reason = self.deployment.cause.rpartition("; ")[2]
        status.state = _Update.ROLLBACK_PAUSED if is_rollback else _Update.PAUSED
        status.message = f"{'rollback' if is_rollback else 'update'} {reason}"
        status.ClearField("completed_at")
        if not status.HasField("started_at"):
            status.started_at.CopyFrom(times.timestamp(self.now))
        if not is_rollback:
            self._warn(service, "is paused: its remaining replicas keep the previous release")
        yield self.tx.services.update(paused)

    def _withdraw(self, service: api.Service, slot: Slot) -> Iterator[api.Task]:
        """Shut down a new task that is not running yet, and give the slot its previous version."""
        tx, wanted = self.tx, slots.desired(slot)
        new = [task for task in wanted if not self._is_old(service, task)]
        if not new or any(map(tasks.is_running, new)):
            return
        node_id = new[0].node_id if services.is_global(service) else ""
        template = new_task.template(service, get_cluster(tx), self.now)
        template.node_id = node_id
        is_vacant = len(new) == len(wanted)
        old = [task for task in slot if self._is_old(service, task)]
        previous = new_task.predecessor(tx, service, old)
        choice = versions.choose(
            versions.Situation(tx, service, template, versions.Purpose.FILL, previous)
        )
        if is_vacant and not self._is_old(
            service, new_task.template(choice.version, None, self.now)
        ):
            return  # no previous version can run
        for task in new:
            replacements.shut_down(tx, task.id)
        if is_vacant:
            task_id = ids.new_id(self.rng)
            new_task.create(tx, template, task_id, new[0].slot, node_id, after=slot, history=old)
        yield new[0]

    def _hold(
        self, service: api.Service, member: Deployment.Member
    ) -> Iterator[api.Service | api.Task]:
        """Keep a job or a new service from starting."""
        tx = self.tx
        if runs.is_scheduled(service):
            if member.change != Deployment.CREATE and self._restore_schedule(service):
                if tx.services.get(service.id) != service:
                    yield service
                return
        elif self._has_begun(service):
            return
        note = changes.new_note(self.deployment, RevisionNote.UPDATE, self.now)
        is_running = runs.is_scheduled(service) and runs.active(service)
        spec = (
            pruning.retired_spec(tx, service, ()) if is_running else stopping.stopped(service.spec)
        )
        if spec == service.spec:
            return
        try:
            service_writes.set_spec(tx, service, spec, note)
        except SwarmError as error:  # the deployment has to end in any case
            self._warn(service, f"may still start, because it cannot be stopped: {error}")
            return
        if is_running:
            self._warn(service, "finishes its run, and is paused until the next deployment")
            yield service
            return
        self._warn(service, "had not started, and is stopped until the next deployment")
        yield changes.hold(tx, service.id)
        for task in tx.tasks.find(by.service(service.id)):
            # It could start before the orchestrators react. A scheduled run may finish.
            if not runs.is_scheduled(service) and replacements.shut_down(tx, task.id):
                yield task

    def _has_begun(self, service: api.Service) -> bool:
        current = [
            task
            for task in self.tx.tasks.find(by.service(service.id))
            if task.job_iteration.index == services.job_iteration(service)
            and not self._is_old(service, task)
        ]
        if any(map(_was_attempted, current)):
            return True
        # A migration is never interrupted, and its node may not have reported the start yet.
        return any(
            tasks.is_assigned(task) and task.desired_state > api.TaskState.READY for task in current
        ) and migrations.runs_once(self.tx, service)

    def _restore_schedule(self, service: api.Service) -> bool:
        """Undo the deployment's change of a scheduled job, and return whether that worked."""
        current = service_history.read(self.tx, service)[-1]
        if current.note.origin.client != self.deployment.id:
            # Unless the job has been deployed before, this has started one that was held.
            history = stack_history.read(self.tx, stack_history.stack_of(service.spec))
            worked = (item for item in history.revisions if item.outcome == item.SUCCEEDED)
            return any(service.spec.annotations.name in item.members for item in worked)
        note = changes.new_note(self.deployment, RevisionNote.AUTOMATIC_ROLLBACK, self.now)
        note.restored = current.number - 1
        try:
            restore.restore_service(self.tx, service, note)
        except SwarmError:
            return False
        self._warn(service, "keeps running the previous release on its schedule")
        return True

    def _warn(self, service: api.Service, text: str) -> None:
        if len(self.deployment.warnings) < _MAX_WARNINGS:
            self.deployment.warnings.append(f"{service.spec.annotations.name} {text}")


def _was_attempted(task: api.Task) -> bool:
    is_rejected = task.status.state == api.TaskState.REJECTED and not tasks.was_skipped(task)
    return is_rejected or tasks.has_started(task)
