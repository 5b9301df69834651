"""The dashboard's rollbacks. The page shows each one's target and changes before it starts."""

from collections.abc import Mapping
from functools import partial
from random import SystemRandom
from typing import Any

from swarmd import api
from swarmd.api.protos.deployments_pb2 import (
    Deployment,
    ListDeploymentsRequest,
    StartDeploymentRequest,
)
from swarmd.api.protos.deployments_pb2_grpc import DeploymentsStub
from swarmd.api.protos.revisions_pb2 import ListStackRevisionsRequest
from swarmd.api.protos.revisions_pb2_grpc import ReleasesStub
from swarmd.common import ids
from swarmd.errors import FailedPreconditionError
from swarmd.rpc import rollbacks
from swarmd.rpc.unsupported import joining_error
from swarmd.rules.releases import spec_diff
from swarmd.rules.releases.rollbacks import Target
from workers.web.cluster import Cluster
from workers.web.dashboard.views import View
from workers.web.http.messages import HttpError


async def _find_target(cluster: Cluster, service_id: str) -> tuple[api.Service, Target]:
    service = await cluster.find("service", service_id)
    try:
        target = await rollbacks.find_target(ReleasesStub(cluster.channel), service)
    except FailedPreconditionError as error:
        raise HttpError(409, str(error)) from error
    return service, target


async def preview_service(cluster: Cluster, service_id: str) -> View:
    service, target = await _find_target(cluster, service_id)
    return {
        "target": target.name,
        "changes": list(map(spec_diff.describe, target.changes(service))),
    }


async def roll_back_service(cluster: Cluster, service_id: str, body: Mapping[str, Any]) -> None:
    service, target = await _find_target(cluster, service_id)
    if body.get("target", target.name) != target.name:
        raise HttpError(409, "the service has changed in the meantime: open this dialog again")
    restore = partial(cluster.change, ReleasesStub(cluster.channel).RestoreService)
    await rollbacks.roll_back(cluster.call, restore, service, target)


async def preview_stack(cluster: Cluster, name: str, number: str) -> View:
    stub: Any = ReleasesStub(cluster.channel)
    history = (await stub.ListStackRevisions(ListStackRevisionsRequest(name=name))).revisions
    numbers = [str(item.number) for item in history]
    if number not in numbers:
        raise HttpError(409, f"the history of {name} no longer has this revision")
    undone = history[numbers.index(number) + 1 :]
    changes = {f"undo {key}: {text}" for item in undone for key, text in item.changes.items()}
    return {"target": f"revision {number}", "changes": sorted(changes)}


async def roll_back_stack(cluster: Cluster, name: str, body: Mapping[str, Any]) -> None:
    number = body.get("revision")
    if type(number) is not int or not 0 < number < 1 << 63:
        raise HttpError(400, f"invalid revision {number!r}: must be a positive integer")
    request = StartDeploymentRequest(
        id=ids.new_id(SystemRandom()),
        action=Deployment.ROLLBACK,
        subject=name,
        revision=number,
        detached=True,
    )
    stub: Any = DeploymentsStub(cluster.channel)
    if (await stub.ListDeployments(ListDeploymentsRequest(stack=name))).unsupported:
        raise HttpError(409, str(joining_error()))
    response = await cluster.change(stub.StartDeployment, request)
    if not response.HasField("deployment"):
        obstacle = response.migration or "another deployment"
        raise HttpError(409, f"{obstacle} is running: try again when it has ended")
