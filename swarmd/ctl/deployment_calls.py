"""Start and follow a deployment: wait for locks, reconnect and poll.

The daily commands send these calls as JSON, and the others through gRPC. A subclass supplies the
transport and the wording. Its messages have the field names of `deployments.proto`. This module
loads neither protobuf nor asyncio.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Any, Final

from swarmd.errors import SwarmError
from swarmd.rpc.unsupported import joining_error

RECONNECT_SECONDS: Final = 60.0
"""How long a command that follows a stream or a deployment waits for swarmd."""
POLL_SECONDS: Final = 0.5
_DISCONNECTED: Final = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED")
_REFUSED: Final = ("UNIMPLEMENTED", "FAILED_PRECONDITION")


class DeploymentCalls(ABC):
    """The calls of one command for the deployment with this ID."""

    def __init__(self, deployment_id: str, lock_timeout: float | None = None) -> None:
        self.id = deployment_id
        self._lock_deadline = None if lock_timeout is None else time.monotonic() + lock_timeout
        self._announced = ""

    async def call(self, method: str, request: Any) -> Any:
        """Call a method that is safe to repeat, across a manager restart or a leader change."""
        deadline = None
        while True:
            try:
                return await self._send(method, request)
            except Exception as error:
                if self._get_status(error) not in _DISCONNECTED:
                    raise
                if deadline is None:
                    deadline = time.monotonic() + RECONNECT_SECONDS
                    self._notify(f"Waiting up to {RECONNECT_SECONDS:g} s for swarmd", error)
                elif time.monotonic() > deadline:
                    raise self._outage_error(RECONNECT_SECONDS, error) from error
            await self._sleep(POLL_SECONDS)

    async def start(
        self, method: str, request: Any, prepare: Callable[[], Awaitable[None]] | None = None
    ) -> Any:
        """Wait for whatever is in the way, and return the response with the new deployment.

        `prepare` completes the request, and does so again after any other deployment.
        """
        is_prepared = False
        while True:
            if prepare is not None and not is_prepared:
                await prepare()
            response = await self._try_start(method, request)
            if response.deployment.id:
                return response
            is_prepared = bool(name := response.migration)
            if name:
                self._announce(
                    f"{name} is still running", f"interrupt it with `swarmd stop {name}`"
                )
                await self._sleep(POLL_SECONDS)
            else:
                await self.wait_for_lock(response.other)

    async def _try_start(self, method: str, request: Any) -> Any:
        try:
            return await self.call(method, request)
        except Exception as error:
            is_refusal = self._get_status(error) in _REFUSED
            if is_refusal and (await self._send("ListDeployments", {"stack": "-"})).unsupported:
                raise joining_error() from error
            raise

    async def wait_for_lock(self, other: Any) -> None:
        """Wait for the end of another deployment. End it if it is blocked and may be given up."""
        while self.is_active(other) and not await self.is_replaced():
            if other.detached:
                probe = {"id": other.id, "only_if_blocked": True}
                other = (await self.call("CancelDeployment", probe)).deployment
                if not self.is_active(other):
                    return
            self._announce(*self._describe_lock(other))
            other = (await self.poll(other)).deployment

    async def poll(self, deployment: Any) -> Any:
        """Return the GetDeploymentResponse after the next change, or after a short time."""
        known = {"id": deployment.id, "known_version": deployment.meta.version.index}
        return await self.call("GetDeployment", known)

    def _announce(self, obstacle: str, remedy: str) -> None:
        if self._lock_deadline is not None and time.monotonic() >= self._lock_deadline:
            raise self._lock_error(obstacle, remedy)
        if self._announced != remedy:
            self._announced = remedy
            self._notify(f"Waiting: {obstacle}; you can {remedy}")

    async def is_replaced(self) -> bool:
        """Return whether a later request has taken this one's place in the queue."""
        return False

    @abstractmethod
    def is_active(self, deployment: Any) -> bool: ...

    @abstractmethod
    async def _send(self, method: str, request: Any) -> Any:
        """Make one call. The request may be a dictionary of fields."""

    @abstractmethod
    async def _sleep(self, seconds: float) -> None: ...

    @abstractmethod
    def _get_status(self, error: Exception) -> str:
        """Return the name of the error's gRPC status, or "" if it has none."""

    @abstractmethod
    def _notify(self, text: str, cause: Exception | None = None) -> None: ...

    @abstractmethod
    def _describe_lock(self, other: Any) -> tuple[str, str]:
        """Return the obstacle and its remedy."""

    @abstractmethod
    def _lock_error(self, obstacle: str, remedy: str) -> SwarmError: ...

    @abstractmethod
    def _outage_error(self, seconds: float, cause: Exception) -> SwarmError: ...
