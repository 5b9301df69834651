"""The dashboard's rollbacks. The page shows each one's target and changes before it starts."""

from collections.abc import Mapping
from functools import partial
from random import SystemRandom
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.deployments_pb2 import (
    AwaitChangesRequest,
    Deployment,
    ListDeploymentsRequest,
    StartDeploymentRequest,
)
from swarmd.api.protos.deployments_pb2_grpc import DeploymentsStub
from swarmd.api.protos.revisions_pb2_grpc import ReleasesStub
from swarmd.common import ids
from swarmd.errors import FailedPreconditionError
from swarmd.rpc import rollbacks
from swarmd.rpc.lists import if_supported
from swarmd.rpc.unsupported import joining_error
from swarmd.rules.releases import spec_diff
from swarmd.rules.releases.rollbacks import Target
from workers.web.cluster import Cluster
from workers.web.dashboard import operations
from workers.web.dashboard.views import View
from workers.web.http.messages import HttpError

_CHANGED: Final = "has changed in the meantime: open this dialog again"


async def _find_target(cluster: Cluster, service_id: str) -> tuple[api.Service, Target]:
    service = await cluster.find("service", service_id)
    try:
        target = await rollbacks.find_release(ReleasesStub(cluster.channel), service)
    except FailedPreconditionError as error:
        raise HttpError(409, str(error)) from error
    return service, target


async def preview_service(cluster: Cluster, service_id: str) -> View:
    service, target = await _find_target(cluster, service_id)
    return {"target": target.name, "lines": list(map(spec_diff.describe, target.changes(service)))}


async def roll_back_service(cluster: Cluster, service_id: str, body: Mapping[str, Any]) -> View:
    service, target = await _find_target(cluster, service_id)
    if body.get("shown", target.name) != target.name:
        raise HttpError(409, f"the service {_CHANGED}")
    restore = partial(cluster.change, ReleasesStub(cluster.channel).RestoreService)
    warnings = await rollbacks.roll_back(cluster.call, restore, service, target)
    current = await cluster.find("service", service.id)
    change = AwaitChangesRequest.Change(
        service=current, kind=Deployment.RESTORE, time=current.update_status.started_at
    )
    return {"warnings": warnings, **await operations.await_change(cluster, change)}


async def preview_stack(cluster: Cluster, name: str, revision: object) -> View:
    """Describe the rollback to a revision, or for 0 to the one that the manager chooses."""
    request = _create_request(name, revision)
    request.id = ids.new_id(SystemRandom())
    stub: Any = DeploymentsStub(cluster.channel)
    if (response := await if_supported(cluster.change(stub.GetRollbackPreview, request))) is None:
        return {"lines": ["There is no preview, because the leader runs swarmd 0.8.0."]}
    operations.require_unblocked(response)
    target = f"revision {response.deployment.restored}"
    if not response.differences:
        raise HttpError(409, f"Nothing to change: {name} already matches {target}")
    lines = [*response.deployment.warnings, *response.differences]
    return {"target": target, "number": response.deployment.restored, "lines": lines}


async def roll_back_stack(cluster: Cluster, name: str, body: Mapping[str, Any]) -> View:
    revision = body.get("revision", 0)
    if "shown" in body:
        preview = await preview_stack(cluster, name, revision)
        if body["shown"] != preview.get("target"):
            raise HttpError(409, f"the stack {_CHANGED}")
    stub: Any = DeploymentsStub(cluster.channel)
    if (await stub.ListDeployments(ListDeploymentsRequest(stack=name))).unsupported:
        raise HttpError(409, str(joining_error()))
    return await operations.start(cluster, _create_request(name, revision))


def _create_request(name: str, revision: object) -> StartDeploymentRequest:
    if type(revision) is not int or not 0 <= revision < 1 << 63:
        raise HttpError(400, f"invalid revision {revision!r}: must be a non-negative integer")
    return StartDeploymentRequest(
        action=Deployment.ROLLBACK,
        subject=name,
        revision=revision,
        detached=True,  # The page may be closed.
    )
