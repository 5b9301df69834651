"""Refuse the rotation of a secret or config if it cannot be applied to the running release."""

from collections.abc import Collection, Mapping
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import StackHistory, StackRevision
from swarmd.errors import FailedPreconditionError
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.releases import payload_versions, revisions
from swarmd.rules.runtime import secret_env
from swarmd.store import ReadTx, by
from workers.manager.common.history import migrations, service_history, stack_history, verdict

KINDS: Final = {Deployment.UPDATE_SECRET: "secret", Deployment.UPDATE_CONFIG: "config"}


def running_stacks(tx: ReadTx, kind: str, version_ids: Collection[str]) -> set[str]:
    """Return the stacks whose tasks use a version, which a failed release may have dropped."""
    index = by.referenced_secret if kind == "secret" else by.referenced_config
    return {
        stack_history.stack_of(service.spec)
        for version_id in version_ids
        for task in filter(tasks.is_wanted, tx.tasks.find(index(version_id)))
        if (service := tx.services.get(task.service_id)) is not None
    } - {""}


def check_release(
    tx: ReadTx, history: StackHistory, rotation: Deployment, version_ids: Collection[str]
) -> None:
    """Fail if the stack has the specs of a failed release, which the rotation would roll out.

    A rotation may still repair a first deployment, a failed change of the same object, or another
    rotation, as a key does after its certificate.
    """
    working, kind = stack_history.last_working(history.revisions), KINDS[rotation.action]
    if working is None:
        return
    later = (item for item in history.revisions if item.number > working.number)
    failed = [item for item in later if not _is_rotation(tx, item)]
    if not failed:
        return
    old, new = (_specs(tx, item, kind, version_ids) for item in (working, failed[-1]))
    if not all(name in old and revisions.is_same(old[name], new[name]) for name in new):
        raise FailedPreconditionError(
            f"cannot update {kind} {rotation.subject}: stack {history.name} still has the specs"
            f" of failed revision {failed[0].number}, which this update would roll out; first run"
            f" `swarmd rollback {history.name}`, or deploy a release that works"
        )


def check_migrations(
    tx: ReadTx, users: Mapping[str, api.Service], rotation: Deployment, now: float
) -> None:
    """Fail if a service would keep the old version, because its migration has failed."""
    for name, service in sorted(users.items()):
        for job_name in sorted(dependencies.awaited([service]) - users.keys()):
            if any(
                verdict.is_failing(tx, job, now)
                and migrations.working_revision(tx, service, job) is not None
                for job in tx.services.find(by.name(job_name))
            ):
                raise FailedPreconditionError(
                    f"cannot update {KINDS[rotation.action]} {rotation.subject}: {name} would keep"
                    f" the old version, because {job_name} has failed; first run"
                    f" `swarmctl service run {job_name}`, or roll it back"
                )


def _is_rotation(tx: ReadTx, revision: StackRevision) -> bool:
    author = tx.deployments.get(revision.note.origin.client)
    return author is not None and author.action in KINDS


def _specs(
    tx: ReadTx, revision: StackRevision, kind: str, version_ids: Collection[str]
) -> dict[str, api.ServiceSpec]:
    """Return a revision's specs by name, with blank references to the rotated object."""
    specs = {name: api.ServiceSpec() for name in revision.members}
    for name, member in revision.members.items():
        if found := service_history.find(tx, member.service_id, member.revision):
            specs[name].CopyFrom(found.spec)
            payload_versions.update_references(specs[name], kind, version_ids, api.Secret())
            for reference in specs[name].task.container.secrets:
                if not reference.secret_id:
                    secret_env.set_format(reference, expands=False)
    return specs
