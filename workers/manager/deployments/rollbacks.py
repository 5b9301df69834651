"""Plan the rollback of a stack."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.protos.revisions_pb2 import RevisionNote, StackHistory, StackRevision
from swarmd.errors import FailedPreconditionError
from swarmd.rules.lifecycle import switching
from swarmd.rules.releases import canaries, deployments, revisions
from swarmd.store import WriteTx
from workers.manager.common.history import stack_history
from workers.manager.common.placement.data_changes import DataChanges
from workers.manager.control import restore, service_writes, stack_targets
from workers.manager.deployments import (
    changes,
    checkpoints,
    excuses,
    locks,
    outcomes,
    requests,
    restoration,
    retries,
)

_UNSUCCESSFUL: Final = (Deployment.FAILED, Deployment.CANCELLED, Deployment.ROLLED_BACK)


@dataclass(slots=True)
class Rollback:
    """The first transaction of a rollback."""

    tx: WriteTx
    deployment: Deployment
    now: float
    rng: Random

    def plan(self, request: StartDeploymentRequest) -> dict[str, api.ServiceSpec]:
        """Restore a revision, and return the specs that retry failed services."""
        tx, deployment, stack = self.tx, self.deployment, request.subject
        if request.session and not (request.queued or request.revision):
            requests.check_script(tx, deployment, self.now)
        locks.acquire(tx, deployment, [deployments.stack_lock(stack)])
        migrations, existing = changes.running_migrations(tx, stack), changes.by_name(tx, stack)
        history = restore.read_stack(tx, stack, self.now)
        has_canary = any(map(canaries.is_active, existing.values()))
        if not (has_canary or stack_history.has_failed(history.revisions[-1])):
            checkpoints.take(tx, deployment, history.revisions[-1], existing, existing)
        specs = self._return_to(
            history, request.revision, locks.history_of(tx, deployment.locks[0])
        )
        locks.protect(deployment, migrations)
        return specs

    def _return_to(
        self, history: StackHistory, requested: int, earlier: Sequence[Deployment]
    ) -> dict[str, api.ServiceSpec]:
        """Restore the requested revision, or choose one for 0."""
        tx, deployment = self.tx, self.deployment
        # A failed deployment may have made no revision, so the one before it would be too old.
        failed = None if requested else _last_failed(history, earlier)
        current = history.revisions[-1]
        follows_failure = current.after_failure and not requested
        if (
            follows_failure
            and not stack_history.has_failed(current)
            and (failed is None or failed.state == Deployment.ROLLED_BACK)
        ):
            deployment.restored = self._before_canaries(history, current.number)
            if not self._end_canaries():
                kept = deployments.describe_kept(history.name, history.revisions)
                raise FailedPreconditionError(kept)
        else:
            number = requested if failed is None else _target_after(failed, history)
            number = self._before_canaries(history, number or stack_targets.choose(tx, history))
            self._restore(history, restore.get_revision(history, number), failed)
            self._end_canaries()
        retried = self._plan_members()
        # A service that fails in both releases must not bring the unwanted one back.
        has_way_back = deployment.checkpoint.revision not in (0, deployment.restored)
        deployment.rollback_on_failure = has_way_back and not retried
        if not deployment.rollback_on_failure:  # The next attempt has the same target.
            deployment.checkpoint.CopyFrom(Deployment.Checkpoint())
            deployment.checkpoint.revision = 0 if requested else deployment.restored
        outcomes.mark_attempt(tx, deployment.subject, failed=follows_failure)
        return retried

    def _before_canaries(self, history: StackHistory, number: int) -> int:
        """Return the given revision, or the one before it if it only started a current canary."""
        starts = {item.number for item in stack_history.canary_starts(history, self._services())}
        earlier = [item for item in history.revisions if item.number < number]
        usable = stack_history.last_working([item for item in earlier if item.number not in starts])
        return usable.number if usable and number in starts else number

    def _restore(
        self, history: StackHistory, revision: StackRevision, failed: Deployment | None
    ) -> None:
        tx, deployment = self.tx, self.deployment
        if stack_history.has_failed(revision):
            outcome = "failed" if revision.outcome == StackRevision.FAILED else "was interrupted"
            deployment.warnings.append(f"the deployment of revision {revision.number} {outcome}")
        replicas = stack_targets.replicas_at(tx, history, revision)
        target = Deployment.Checkpoint(revision=revision.number, replicas=replicas)
        if failed is not None and failed.state != Deployment.ROLLED_BACK:
            target.stopped[:] = failed.checkpoint.stopped
        deployment.restored, before = revision.number, self._services()
        originals = restore.members_of(tx, revision, {})  # The restoration may prune them.
        deployment.members.extend(
            restoration.restore_stack(
                tx, history, target, self._note(), self.rng, warnings=deployment.warnings
            )
        )
        restored = (item.spec for item in self._services())
        DataChanges(tx, restored, before, deployment.origin, is_pruned=True).report(deployment)
        outcomes.report_secrets(tx, deployment, originals)
        outcomes.report_variables(tx, deployment, before)

    def _end_canaries(self) -> bool:
        """Give each canary the release of the other replicas, and return whether there was one."""
        active = list(filter(canaries.is_active, self._services()))
        members = {member.service_id: member for member in self.deployment.members}
        for service in active:
            spec = revisions.with_scale_of(service.previous_spec, service.spec)
            restored = service_writes.restore(
                self.tx, service.id, spec, service.previous_spec_version, self._note()
            )
            member = members.get(service.id) or self.deployment.members.add()
            member.change = Deployment.RESTORE
            changes.observe(self.tx, member, restored)
        return bool(active)

    def _plan_members(self) -> dict[str, api.ServiceSpec]:
        specs = {}
        for member in self.deployment.members:
            if (service := self.tx.services.get(member.service_id)) is None:
                continue
            if member.change:
                member.down[:] = excuses.for_rollback(self.tx, service, self.now)
            elif retries.is_needed_in_rollback(self.tx, service, self.now):
                specs[member.name] = switching.forced(service.spec)
                member.change, member.pending = Deployment.RETRY, True
        return specs

    def _services(self) -> list[api.Service]:
        return stack_history.list_services(self.tx, self.deployment.subject)

    def _note(self) -> RevisionNote:
        note = changes.new_note(self.deployment, RevisionNote.STACK_ROLLBACK, self.now)
        note.restored = self.deployment.restored
        return note


def _target_after(failed: Deployment, history: StackHistory) -> int:
    """Return the checkpoint, or the first target of a rollback whose way back has failed too."""
    is_undone = failed.action == Deployment.ROLLBACK and failed.rollback_members
    own = (item.note for item in history.revisions if item.note.origin.client == failed.id)
    targets = (note.restored for note in own if is_undone and note.restored)
    return next(targets, failed.checkpoint.revision)


def _last_failed(history: StackHistory, earlier: Sequence[Deployment]) -> Deployment | None:
    """Return the stack's latest deployment if it failed and the stack has not changed since."""
    if not earlier or earlier[-1].state not in _UNSUCCESSFUL:
        return None
    last = earlier[-1]
    if last.action == Deployment.ROLLBACK and last.state == Deployment.ROLLED_BACK:
        return None  # It can be tried again.
    current = history.revisions[-1]
    has_recovered = (
        current.outcome == StackRevision.SUCCEEDED
        and current.number != last.checkpoint.revision
        and last.state != Deployment.ROLLED_BACK
    )
    is_current = last.revision == current.number and not has_recovered
    # The checkpoint may have turned out to be a failure since the deployment began.
    usable = (item.number for item in history.revisions if not stack_history.has_failed(item))
    return last if is_current and last.checkpoint.revision in usable else None
