"""Call the Deployments API."""

import asyncio
import hashlib
import os
from collections.abc import Awaitable, Callable
from random import SystemRandom
from typing import Any, Final

import click
from grpc import aio

from swarmd.api.protos import deployments_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.common import ids
from swarmd.ctl.client.connection import Control
from swarmd.ctl.connection_errors import ReconnectError
from swarmd.ctl.deployment_calls import DeploymentCalls
from swarmd.ctl.output.render import format_age
from swarmd.ctl.output.table import printable
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, NotFoundError, SwarmError
from swarmd.rpc.limits import MAX_DEPLOYMENT_BYTES
from swarmd.rpc.lists import get_status_name
from swarmd.rpc.unsupported import joining_error
from swarmd.rules.releases import deployments

Operation = (
    messages.StartOperationRequest | messages.AwaitChangesRequest | messages.StartRemovalRequest
)
NO_LIMIT_SECONDS: Final = 1e9
_ID_LENGTH: Final = 25


async def list_deployments(control: Control, stack: str = "") -> list[Deployment]:
    """List deployments, oldest first."""
    request = messages.ListDeploymentsRequest(stack=stack)
    return list((await control.deployments.ListDeployments(request)).deployments)


async def resolve_deployment(control: Control, name_or_id: str) -> Deployment:
    """Find a deployment by its ID or a prefix of it, or the latest one of a stack or secret."""
    stored, lock = await list_deployments(control), deployments.stack_lock(name_or_id)
    matches = (
        [item for item in stored if item.id == name_or_id]
        or [item for item in stored if lock in item.locks][-1:]
        or [item for item in stored if item.subject == name_or_id][-1:]
        or [item for item in stored if name_or_id and item.id.startswith(name_or_id)]
    )
    if not matches and len(name_or_id) == _ID_LENGTH:  # an operation without a lock is not listed
        matches = [Deployment(id=name_or_id)]
    if not matches:
        raise NotFoundError("deployment", name_or_id)
    if len(matches) > 1:
        raise InvalidArgumentError(
            f"{name_or_id} matches {len(matches)} deployments: use a full ID"
        )
    response = await Calls(control, matches[0].id).call("GetDeployment", {"id": matches[0].id})
    deployment: Deployment = response.deployment
    return deployment


async def start_operation(
    control: Control, request: Operation, timeout_seconds: float | None
) -> Deployment:
    """Start an operation on the leader."""
    request.id = ids.new_id(SystemRandom())
    request.timeout_seconds = min(timeout_seconds or 0, NO_LIMIT_SECONDS)
    calls = Calls(control, request.id, timeout_seconds or None)
    method = request.DESCRIPTOR.name.removesuffix("Request")
    # `start` reports that a refusal has changed nothing, which is untrue for an awaited change.
    send = calls.call if isinstance(request, messages.AwaitChangesRequest) else calls.start
    deployment: Deployment = (await send(method, request)).deployment
    return deployment


async def start_deployment(
    control: Control,
    request: StartDeploymentRequest,
    lock_timeout: float | None,
    add_specs: Callable[[StartDeploymentRequest], Awaitable[None]] | None,
) -> Deployment:
    """Start a deployment. `add_specs` completes the request while the stack has no other one.

    A request that is to be `queued` replaces the one that is waiting, and may be replaced in turn.
    """
    request.id, request.session = ids.new_id(SystemRandom()), _session()
    calls = Calls(control, request.id, lock_timeout)
    request.queued = request.queued and lock_timeout != 0 and await calls.enqueue(request)

    async def prepare() -> None:
        if add_specs is not None:
            request.after = await _wait_for_turn(control, calls, request.subject)
            if not await calls.is_replaced():
                await add_specs(request)
        if (size := request.ByteSize()) > MAX_DEPLOYMENT_BYTES:
            raise InvalidArgumentError(
                f"the specs of {request.subject} have {size:,} bytes, but the limit is"
                f" {MAX_DEPLOYMENT_BYTES >> 20} MiB: move large values to configs, or split"
                " the stack"
            )

    deployment: Deployment = (await calls.start("StartDeployment", request, prepare)).deployment
    return deployment


def _session() -> str:
    """Return the same text for the commands of one script, which share a login session."""
    return hashlib.sha256(f"{os.uname().nodename} {os.getsid(0)}".encode()).hexdigest()[:16]


async def _wait_for_turn(control: Control, calls: DeploymentCalls, stack: str) -> int:
    """Return the sequence number of the stack's last deployment, once that has ended."""
    while True:
        request = messages.ListDeploymentsRequest(stack=stack)
        listed = await control.deployments.ListDeployments(request)
        if listed.unsupported:  # The refusal would come after the secrets have been created.
            raise joining_error()
        if not listed.deployments:
            return 0
        last: Deployment = listed.deployments[-1]
        if not deployments.is_active(last) or await calls.is_replaced():
            return last.sequence
        await calls.wait_for_lock(last)


class Calls(DeploymentCalls):
    """The calls through gRPC, with the wording of the `stack` and `service` commands."""

    def __init__(
        self, control: Control, deployment_id: str, lock_timeout: float | None = None
    ) -> None:
        super().__init__(deployment_id, lock_timeout)
        self._control = control
        self._is_queued = False

    def is_active(self, deployment: Deployment) -> bool:
        return deployments.is_active(deployment)

    async def enqueue(self, request: StartDeploymentRequest) -> bool:
        """Take the last place in the stack's queue. Return False if the leader has no queues."""
        try:
            await self.call("QueueDeployment", request)
        except aio.AioRpcError as error:
            if get_status_name(error) != "UNIMPLEMENTED":  # 0.8.0
                raise
        else:
            self._is_queued = True
        return self._is_queued

    async def is_replaced(self) -> bool:
        if not self._is_queued:
            return False
        response = await self.call("GetDeployment", {"id": self.id})
        return bool(response.deployment.state != Deployment.WAITING)

    async def _send(self, method: str, request: Any) -> Any:
        if isinstance(request, dict):
            request = getattr(messages, f"{method}Request")(**request)
        return await getattr(self._control.deployments, method)(request)

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def _get_status(self, error: Exception) -> str:
        return get_status_name(error)

    def _notify(self, text: str, cause: Exception | None = None) -> None:  # noqa: ARG002
        click.echo(printable(text), err=True)

    def _describe_lock(self, other: Deployment) -> tuple[str, str]:
        obstacle = (
            f"the {deployments.title(other)} that {other.origin.author or 'another client'} started"
            f" {format_age(other.meta.created_at)} is still running"
        )
        return obstacle, f"cancel it with `swarmctl deployment cancel {other.id}`"

    def _lock_error(self, obstacle: str, remedy: str) -> SwarmError:
        return FailedPreconditionError(
            f"{obstacle}, so no service was changed: try again later, or {remedy}"
        )

    def _outage_error(self, seconds: float, cause: Exception) -> SwarmError:  # noqa: ARG002
        return ReconnectError(
            f"swarmd has not responded for {seconds:g} s, so the outcome of the deployment is"
            f" unknown: check `swarmd status`, then run `swarmctl deployment attach {self.id}`"
        )
