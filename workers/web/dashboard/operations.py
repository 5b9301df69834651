"""Start an operation on the manager, and read its outcome. The page polls until that is known."""

import contextlib
from random import SystemRandom
from typing import Any, Final

from grpc import aio

from swarmd.api import times
from swarmd.api.protos import deployments_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.deployments_pb2_grpc import DeploymentsStub
from swarmd.api.protos.programs_pb2 import ListProgramsRequest
from swarmd.api.protos.programs_pb2_grpc import ProgramsStub
from swarmd.common import ids
from swarmd.rpc.lists import if_supported
from swarmd.rpc.unsupported import joining_error
from swarmd.rules.display import outcomes, words
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import deployments
from workers.web.cluster import Cluster
from workers.web.dashboard.views import View
from workers.web.http.messages import HttpError

_RPC_TIMEOUT: Final = 30.0


async def start(
    cluster: Cluster, request: messages.StartOperationRequest | messages.StartDeploymentRequest
) -> View:
    """Start an operation or a deployment, unless another one is in the way."""
    if (response := await _send(cluster, request)) is None:
        raise HttpError(409, str(joining_error()))
    require_unblocked(response)
    return await _describe(cluster, response.deployment)


async def await_change(cluster: Cluster, change: messages.AwaitChangesRequest.Change) -> View:
    """Have the leader decide the outcome of a change that is already stored."""
    if (response := await _send(cluster, messages.AwaitChangesRequest(changes=[change]))) is None:
        return {"lines": [outcomes.describe_not_awaited(name_of(change.service))]}
    return await _describe(cluster, response.deployment)


def require_unblocked(response: messages.StartDeploymentResponse) -> None:
    if response.HasField("deployment"):
        return
    other, remedy = response.other, "try again when it has ended"
    if other.id and other.action == Deployment.DEPLOY:
        remedy = f"to end and undo it, run `swarmd rollback {other.subject}` in a terminal"
    obstacle = response.migration or f"the {deployments.title(other)}"
    raise HttpError(409, f"{obstacle} is still running: {remedy}")


async def poll(cluster: Cluster, deployment_id: str, known_version: int) -> View:
    """Describe an operation after its next change, or after a short time."""
    stub: Any = DeploymentsStub(cluster.channel)
    request = messages.GetDeploymentRequest(id=deployment_id, known_version=known_version)
    response = await stub.GetDeployment(request, timeout=_RPC_TIMEOUT)
    view = await _describe(cluster, response.deployment)
    if deployments.is_active(response.deployment):
        view["lines"] = [
            words.brief_error(text) for item in response.progress for text in item.reasons
        ]
    return view


async def _send(cluster: Cluster, request: Any) -> Any:
    request.id = ids.new_id(SystemRandom())
    name = request.DESCRIPTOR.name.removesuffix("Request")
    return await if_supported(
        cluster.change(getattr(DeploymentsStub(cluster.channel), name), request)
    )


async def _describe(cluster: Cluster, deployment: Deployment) -> View:
    if deployments.is_active(deployment):
        return {"operation": deployment.id, "version": deployment.meta.version.index}
    lines = list(deployment.warnings)
    if deployment.state != Deployment.SUCCEEDED:
        return {"failed": True, "lines": lines + await _describe_failures(cluster, deployment)}
    is_unchanged = not any(member.change for member in deployment.members)
    if is_unchanged and deployment.action in deployments.OPERATIONS:
        lines.append(outcomes.describe_unchanged(deployments.noun(deployment), deployment))
    return {"failed": is_unchanged and deployment.action == Deployment.RESTART, "lines": lines}


async def _describe_failures(cluster: Cluster, deployment: Deployment) -> list[str]:
    lines = [] if deployment.failures else [words.brief_error(deployment.cause)]
    is_undone = deployment.state == Deployment.ROLLED_BACK
    for failure in deployment.failures:
        output = list(failure.output)
        if outcomes.lacks_output(failure) and not is_undone:
            since = times.seconds(deployment.meta.created_at)
            output = await _read_output(cluster, failure.service, since)
        lines += (prefix + text for text, prefix in outcomes.describe_failure(failure, output))
    if is_undone:
        lines.append(f"{deployment.subject} is back at revision {deployment.restored}")
    return lines


async def _read_output(cluster: Cluster, service: str, since: float) -> list[str]:
    stub: Any = ProgramsStub(cluster.channel)
    request = ListProgramsRequest(names=[f"service/{service}"])
    with contextlib.suppress(aio.AioRpcError):  # The service may be gone.
        (program,) = (await stub.ListPrograms(request, timeout=_RPC_TIMEOUT)).programs
        return [line.text for line in program.details.output if line.at >= since]
    return []
