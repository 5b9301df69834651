"""Call the Deployments API."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from random import SystemRandom
from typing import Any, Final

import click
from grpc import aio

from swarmd.api.protos import deployments_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.releases import deployments
from swarmd.common import ids
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.reconnection import RECONNECT_SECONDS
from swarmd.ctl.connection_errors import ReconnectError
from swarmd.ctl.output.render import format_age
from swarmd.ctl.output.table import printable
from swarmd.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    NotFoundError,
)
from swarmd.rpc.limits import MAX_DEPLOYMENT_BYTES
from swarmd.rpc.lists import get_status_name
from swarmd.rpc.unsupported import joining_error

Operation = (
    messages.StartOperationRequest | messages.AwaitChangesRequest | messages.StartRemovalRequest
)
NO_LIMIT_SECONDS: Final = 1e9
_ID_LENGTH: Final = 25
_POLL_SECONDS: Final = 0.5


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
    response = await call(control, "GetDeployment", messages.GetDeploymentRequest(id=matches[0].id))
    deployment: Deployment = response.deployment
    return deployment


async def call(control: Control, method: str, request: Any) -> Any:
    """Call a method that is safe to repeat, across a manager restart or a leader change."""
    deadline = None
    while True:
        try:
            return await getattr(control.deployments, method)(request)
        except aio.AioRpcError as error:
            if get_status_name(error) not in ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED"):
                raise
            if deadline is None:
                deadline = time.monotonic() + RECONNECT_SECONDS
                click.echo(f"Waiting up to {RECONNECT_SECONDS:g} s for a manager", err=True)
            elif time.monotonic() > deadline:
                raise ReconnectError(
                    f"no leader has responded for {RECONNECT_SECONDS:g} s, so the outcome of the"
                    " deployment is unknown: check `swarmd status`, then run"
                    f" `swarmctl deployment attach {request.id}` on a manager"
                ) from error
        await asyncio.sleep(_POLL_SECONDS)


async def start_operation(
    control: Control, request: Operation, timeout_seconds: float | None
) -> Deployment:
    """Start an operation on the leader."""
    request.id = ids.new_id(SystemRandom())
    request.timeout_seconds = min(timeout_seconds or 0, NO_LIMIT_SECONDS)
    method = request.DESCRIPTOR.name.removesuffix("Request")
    deployment: Deployment = (await _start(control, method, request)).deployment
    return deployment


async def _start(control: Control, method: str, request: Any) -> Any:
    try:
        return await call(control, method, request)
    except aio.AioRpcError as error:
        is_refusal = get_status_name(error) in ("UNIMPLEMENTED", "FAILED_PRECONDITION")
        if is_refusal and method != "AwaitChanges":
            listed = await control.deployments.ListDeployments(messages.ListDeploymentsRequest())
            if listed.unsupported:
                raise joining_error() from error
        raise


class Starter:
    """Starts one deployment, after waiting for whatever is in its way."""

    def __init__(self, control: Control, lock_timeout: float | None) -> None:
        self._control = control
        self._deadline = None if lock_timeout is None else time.monotonic() + lock_timeout
        self._announced = ""

    async def start(
        self,
        request: StartDeploymentRequest,
        prepare: Callable[[StartDeploymentRequest], Awaitable[None]] | None = None,
    ) -> Deployment:
        """Start a deployment. `prepare` sets its specs, again after any other deployment."""
        request.id = ids.new_id(SystemRandom())
        needs_specs = True
        while True:
            query = messages.ListDeploymentsRequest(stack=request.subject)
            listed = await self._control.deployments.ListDeployments(query)
            if listed.unsupported:  # checked here too, so that `prepare` creates nothing
                raise joining_error()
            earlier = listed.deployments
            if prepare is not None and needs_specs:
                if earlier and deployments.is_active(earlier[-1]):
                    await self._wait_for(earlier[-1], request)
                    continue
                request.after = earlier[-1].sequence if earlier else 0
                await prepare(request)
            if (size := request.ByteSize()) > MAX_DEPLOYMENT_BYTES:
                raise InvalidArgumentError(
                    f"the specs of {request.subject} have {size:,} bytes, but the limit is"
                    f" {MAX_DEPLOYMENT_BYTES >> 20} MiB: move large values to configs, or split"
                    " the stack"
                )
            response = await _start(self._control, "StartDeployment", request)
            if response.HasField("deployment"):
                deployment: Deployment = response.deployment
                return deployment
            needs_specs = response.HasField("other")
            if needs_specs:
                await self._wait_for(response.other, request)
            else:
                name = response.migration
                self._announce(
                    f"{name} is still running", f"interrupt it with `swarmd stop {name}`"
                )
                await asyncio.sleep(_POLL_SECONDS)

    async def _wait_for(self, other: Deployment, own: StartDeploymentRequest) -> None:
        is_rollback = own.action == Deployment.ROLLBACK and deployments.stacks(other) == [
            own.subject
        ]
        obstacle = (
            f"the {deployments.title(other)} that {other.origin.author or 'another client'} started"
            f" {format_age(other.meta.created_at)} is still running"
        )
        while deployments.is_active(other):
            if other.detached or is_rollback:
                probe = messages.CancelDeploymentRequest(
                    id=other.id, only_if_blocked=True, for_rollback=is_rollback
                )
                other = (await call(self._control, "CancelDeployment", probe)).deployment
                if not deployments.is_active(other):
                    return
            self._announce(obstacle, f"cancel it with `swarmctl deployment cancel {other.id}`")
            request = messages.GetDeploymentRequest(
                id=other.id, known_version=other.meta.version.index
            )
            other = (await call(self._control, "GetDeployment", request)).deployment

    def _announce(self, obstacle: str, remedy: str) -> None:
        if self._deadline is not None and time.monotonic() >= self._deadline:
            raise FailedPreconditionError(
                f"{obstacle}, so no service was changed: try again later, or {remedy}"
            )
        if self._announced != remedy:
            self._announced = remedy
            click.echo(printable(f"Waiting: {obstacle}; you can {remedy}"), err=True)
