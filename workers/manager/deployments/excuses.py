"""Judge an operation by what it changes: whatever else was already down causes only a warning."""

import dataclasses
from collections.abc import Iterable, Sequence
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import StackRevision
from swarmd.rules.lifecycle import dependencies, moves
from swarmd.rules.releases import canaries
from swarmd.rules.releases.verdicts import Progress, Verdict
from swarmd.rules.replicas import failures
from swarmd.rules.replicas.slots import Slot
from swarmd.rules.replicas.state import PROBLEMS, WORKING, Replica
from swarmd.rules.replicas.summary import Summary
from swarmd.store import ReadTx, by
from workers.manager.common.facts import facts_of
from workers.manager.common.placement import dirty, unfinished_updates
from workers.manager.deployments.statuses import Status
from workers.manager.orchestrators import start_order

Member = Deployment.Member
UNCHANGED: Final = (Deployment.NONE, Deployment.RETRY)


def find_down(tx: ReadTx, service: api.Service, changed_at: float, now: float) -> list[str]:
    """Return the replicas that are down, and that the last change neither added nor replaces."""
    return [
        str(replica.slot.key)
        for replica in Summary(facts_of(tx, service, now)).replicas
        if _is_down(replica) and _is_kept(tx, service, replica.slot, changed_at)
    ]


def for_rollback(tx: ReadTx, service: api.Service, now: float) -> list[str]:
    """Return the excused replicas of a restored service. It has to work in at least one."""
    down = find_down(tx, service, now, now)
    return down if len(down) < len(Summary(facts_of(tx, service, now)).replicas) else []


def _is_down(replica: Replica) -> bool:
    """Return whether the replica has a problem, or has yet to recover from a failure."""
    has_failed = replica.state not in WORKING and any(map(failures.last, replica.slot.history))
    return replica.state in PROBLEMS or has_failed or bool(replica.exits.crashes)


def _is_kept(tx: ReadTx, service: api.Service, slot: Slot, changed_at: float) -> bool:
    if not (earlier := [task for task in slot.history if tasks.created(task) < changed_at]):
        return False
    task = earlier[-1]
    is_outdated = dirty.is_dirty(service, task, tx.nodes.get(task.node_id))
    return not is_outdated or canaries.excludes(service, task)


def limit(
    tx: ReadTx, members: Sequence[Member], working: StackRevision, *, follows_failure: bool
) -> None:
    """Settle the excuses of a deployment's services, which are listed with dependencies first.

    A failed deployment must not succeed merely because it is repeated. An unchanged service that
    waits for an excused one is excused with it.
    """
    has_changes = any(member.change not in UNCHANGED for member in members)
    excused = set[str]()
    for member in members:
        known = StackRevision.Member(service_id=member.service_id, revision=member.revision)
        is_retry = follows_failure or member.change == Deployment.RETRY
        if working.members.get(member.name) != known or (is_retry and not has_changes):
            del member.down[:]
        elif member.change in UNCHANGED and (service := tx.services.get(member.service_id)):
            if excused and not excused.isdisjoint(_holding_back(tx, service)):
                own = tx.tasks.find(by.service(service.id))
                member.down[:] = sorted({str(moves.slot_of(task)) for task in own})
            if member.down:
                excused.add(member.name)


def is_bystander(deployment: Deployment, member: Member) -> bool:
    """Return whether the service matters only while a changed one waits for it."""
    if deployment.action == Deployment.SERVICE_CHANGE:
        return not member.is_named
    return bool(member.down) and member.change in UNCHANGED


def apply(
    tx: ReadTx, deployment: Deployment, statuses: list[tuple[Member, Status]]
) -> list[tuple[Member, Status]]:
    """Replace the status of each bystander that would delay or fail the operation."""
    excused = {member.name for member, _ in statuses if is_bystander(deployment, member)}
    if not excused:
        return statuses
    excused -= _needed(tx, [item for item in statuses if item[0].name not in excused])
    return [
        (member, _excuse(tx, member, status) if member.name in excused else status)
        for member, status in statuses
    ]


def with_warning(tx: ReadTx, member: Member, status: Status, now: float) -> Status:
    """Warn about a service that has converged and is no longer awaited, if it is down by now."""
    if not any(map(_is_down, Summary(facts_of(tx, status.service, now)).replicas)):
        return status
    return dataclasses.replace(status, warning=_describe_down(tx, member, status))


def _excuse(tx: ReadTx, member: Member, status: Status) -> Status:
    is_down = status.progress.verdict is not Verdict.CONVERGED
    warning = _describe_down(tx, member, status) if is_down else status.warning
    return Status(status.service, Progress(Verdict.CONVERGED, 0, 0, is_final=True), warning)


def _describe_down(tx: ReadTx, member: Member, status: Status) -> str:
    reason = (
        "; ".join(status.progress.reasons)
        or dependencies.describe_unmet(start_order.unmet_dependencies(tx, status.service))
        or "it is not running"
    )
    if member.change in UNCHANGED:
        return f"{member.name} is unchanged and was not waited for: {reason}"
    return f"{member.name} has started, but is down again: {reason}"


def _needed(tx: ReadTx, dependents: Iterable[tuple[Member, Status]]) -> set[str]:
    """Return the names of the services that hold back one of these, directly or not."""
    needed = set[str]()
    queue = [(status.service, member.change == Deployment.SCALE) for member, status in dependents]
    while queue:
        service, only_scales = queue.pop()
        for name in _holding_back(tx, service, only_scales=only_scales) - needed:
            needed.add(name)
            queue += ((other, False) for other in tx.services.find(by.name(name)))
    return needed


def _holding_back(tx: ReadTx, service: api.Service, *, only_scales: bool = False) -> set[str]:
    """Return the unmet dependencies that matter. Scaling ignores an update that has not begun."""
    if not (unmet := set(start_order.unmet_dependencies(tx, service))):
        return unmet
    awaits_update = not only_scales or services.update_in_progress(service)
    outdated = unfinished_updates.outdated(tx, service)
    if awaits_update and not start_order.may_update(tx, service, outdated):
        return unmet
    return unmet.intersection(
        name
        for task in tx.tasks.find(by.service(service.id))
        if task.desired_state == api.TaskState.READY
        for name in start_order.blocking_dependencies(tx, service, task)
    )
