"""Store the specs of a deployment until their steps, as revisions without a number."""

from collections.abc import Mapping
from random import Random

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.errors import FailedPreconditionError
from swarmd.rules.releases import _builds, revisions
from swarmd.store import WriteTx, by
from workers.manager.deployments import build_tasks, changes

Member = Deployment.Member


def stage(
    tx: WriteTx,
    deployment: Deployment,
    specs: Mapping[str, api.ServiceSpec],
    builds: Mapping[str, list[api.Task]],
    *,
    now: float,
    rng: Random,
) -> None:
    """Store the next specs, so that any leader can apply them, and start their builds."""
    unstaged = (item for item in deployment.members if item.pending and not item.staged)
    for member in changes.batch(tx, unstaged, specs):
        key, member.staged = _staged_id(deployment, member), True
        member.image_id = _builds.of_spec(specs[member.name])
        tx.revisions.create(Revision(id=key, service_id=deployment.id, spec=specs[member.name]))
        build_tasks.start(tx, member, builds.get(member.name, ()), now, rng)
    note_next_step(deployment)


def read(tx: WriteTx, deployment: Deployment) -> dict[str, api.ServiceSpec]:
    """Return copies of the specs that wait for their steps. An older leader deletes them."""
    stored = tx.revisions.find(by.service(deployment.id))
    specs = {item.spec.annotations.name: tx.revisions.copy(item.id).spec for item in stored}
    for member in deployment.members:
        if member.pending and member.staged and member.name not in specs:
            raise FailedPreconditionError(f"the spec of {member.name} was lost: deploy again")
    return specs


def _staged_id(deployment: Deployment, member: Member) -> str:
    return f"{deployment.id}-{member.name}"


def take(
    tx: WriteTx, deployment: Deployment, member: Member, spec: api.ServiceSpec
) -> api.ServiceSpec:
    """Delete a staged spec. Return it with what an operator has scaled, stopped or restarted."""
    tx.revisions.delete(_staged_id(deployment, member))
    service = tx.services.get(member.service_id)
    if service is None or service.spec_version.index == member.spec_version:
        return spec
    if member.HasField("declared") and not changes.lacks_scale(member, service):
        spec = revisions.with_scale_of(spec, service.spec)
    spec.task.force_update = max(spec.task.force_update, service.spec.task.force_update)
    return spec


def note_next_step(deployment: Deployment) -> None:
    staged = (member for member in deployment.members if member.pending and member.staged)
    deployment.next_step = min((member.step for member in staged), default=0)
