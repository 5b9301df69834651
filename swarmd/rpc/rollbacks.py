"""Roll back a service, for `swarmctl` and the dashboard."""

from typing import Any

from swarmd import api
from swarmd.api.protos.revisions_pb2 import ListRevisionsRequest, RestoreServiceRequest
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.updates import Call, update_object
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import revisions, rollbacks


async def find_target(releases: Any, service: api.Service) -> rollbacks.Target:
    """Ask the leader for the target, using a ReleasesStub."""
    chosen = (await releases.ListRevisions(ListRevisionsRequest(service_id=service.id))).rollback
    if refusal := chosen.refusal or chosen.nothing_to_undo:
        raise FailedPreconditionError(refusal)
    return rollbacks.Target(chosen.spec, chosen.number, chosen.is_previous)


async def find_release(releases: Any, service: api.Service) -> rollbacks.Target:
    """Return the target, but refuse one that undoes only a restart, a stop or a change of scale."""
    target = await find_target(releases, service)
    if target.is_previous and revisions.is_same(target.spec, service.spec):
        raise FailedPreconditionError(f"{name_of(service)} has no earlier release to roll back to")
    return target


async def roll_back(
    call: Call, restore: Any, service: api.Service, target: rollbacks.Target
) -> list[str]:
    """Start the rollback, and return its warnings. `restore` calls RestoreService."""
    if not target.is_previous:
        response = await restore(RestoreServiceRequest(service_id=service.id, number=target.number))
        return list(response.warnings)
    previous = api.UpdateServiceRequest.Rollback.PREVIOUS
    await update_object(
        call, service, api.UpdateServiceRequest(spec=service.spec, rollback=previous)
    )
    return revisions.rollback_warnings(service)
