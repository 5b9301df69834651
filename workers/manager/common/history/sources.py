"""Decide which Git commit each service of a stack has.

A service has the commit of the last deployment whose files define its current spec. A rollback
restores the commit with the spec, and a manual change keeps it unless it replaces the code.
"""

from collections.abc import Mapping, Sequence

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import Commit, Revision, RevisionNote, StackHistory
from swarmd.rules import labels
from swarmd.rules.releases import commits, revisions
from swarmd.rules.settings import options
from swarmd.store import ReadTx
from workers.manager.common.history import stack_history


def begin(
    tx: ReadTx, history: StackHistory, deployment: Deployment, specs: Mapping[str, api.ServiceSpec]
) -> bool:
    """Record the commit of a deployment that has just begun. Return whether there is anything new.

    If the deployment will add no revision, the current one gets the commit.
    """
    last = history.revisions[-1] if history.revisions else None
    if not (deployment.commit.id or (last and (last.commit.id or last.other_commits))):
        return False
    commit = deployment.commit if deployment.commit.id else None
    source, adds_revision = StackHistory.Source(deployment_id=deployment.id, commit=commit), False
    for member in deployment.members:
        service, spec = tx.services.get(member.service_id), specs.get(member.name)
        is_same = (
            service and spec and (spec == service.spec or revisions.is_same(spec, service.spec))
        )
        if service and is_same and member.change != Deployment.REMOVE:
            source.matching.append(member.name)
            adds_revision |= service.HasField("deployed_scale") and (
                service.deployed_scale.replicas != member.declared.replicas
            )
        else:
            adds_revision = True
    history.source.CopyFrom(source)
    if last and (last.note.origin.client == deployment.id or not adds_revision):
        commits.relabel(last, source.commit, dict.fromkeys(source.matching, source.commit))
    return True


def after_change(history: Sequence[Revision], new: Revision) -> Commit:
    """Return the commit of a service's new revision, before `complete` has seen the whole stack."""
    for revision in history:
        if revision.number == new.note.restored:
            return revision.commit
    return history[-1].commit if _has_same_code(history[-1], new) else Commit()


def complete(tx: ReadTx, history: StackHistory) -> None:
    """Set the commits of the last revision, which a transaction has just added or extended."""
    last, source = history.revisions[-1], history.source
    is_own = history.HasField("source") and last.note.origin.client == source.deployment_id
    targets = [item for item in history.revisions if item.number == last.note.restored]
    if is_own and last.note.cause in stack_history.DEPLOYMENTS:
        members = (tx.deployments.get(source.deployment_id) or Deployment()).members
        pruned = {member.name for member in members if member.change == Deployment.REMOVE}
        names = {*source.matching, *last.changes} - pruned
        commits.relabel(last, source.commit, dict.fromkeys(names, source.commit))
    elif last.note.cause == RevisionNote.STACK_ROLLBACK and targets:
        (target,), restored = targets, {}
        for name in target.members:
            commit = commits.of_member(target, name)
            # A running migration is restored later.
            if commit != commits.of_member(last, name) and _has_same_code(
                *(stack_history.find_member(tx, item, name) for item in (target, last))
            ):
                restored[name] = commit
        commits.relabel(last, target.commit, restored)
    elif last.other_commits:
        commits.relabel(last, last.commit, {})


def _has_same_code(first: Revision | None, second: Revision | None) -> bool:
    return first is not None and second is not None and _code(first.spec) == _code(second.spec)


def _code(spec: api.ServiceSpec) -> tuple[object, ...]:
    container, build = spec.task.container, spec.annotations.labels.get(labels.IMAGE_ID)
    return container.image, build, options.of_service(spec).artifact, container.dir
