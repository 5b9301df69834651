"""The base class and errors shared by the control API handlers."""

from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any, Protocol

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.errors import InvalidArgumentError, Status, SwarmError
from swarmd.store import Store

Context = Any  # swarmd.rpc's CallContext


class Members(Protocol):
    """A source of information about the cluster's managers."""

    def status(self, node_id: str) -> api.ManagerStatus | None:
        """Return the node's manager status, or None if it is not a manager."""

    def why_single_manager(self) -> str:
        """Return why no manager can be added, or "" if one can."""


Endpoint = tuple[str, bytes]
Probe = Callable[[Sequence[Endpoint]], Awaitable[list[Endpoint]]]


CrossSign = Callable[[Sequence[str], api.RootCA], Awaitable[bytes]]


async def no_cross_signer(urls: Sequence[str], root: api.RootCA) -> bytes:  # noqa: ARG001
    """Fail, because cross-signing is never requested without a reachable external CA."""
    raise AssertionError("no external CA is reachable")


async def no_external_cas(endpoints: Sequence[Endpoint]) -> list[Endpoint]:  # noqa: ARG001
    """Report that no external CA is reachable."""
    return []


class Handlers:
    """The base class of the handlers, which `ControlServicer` combines.

    `probe` filters external CAs, given as (URL, signing root), down to the reachable ones.
    `cross_sign` has one of them sign the new root with the current root.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: Random,
        members: Members,
        *,
        probe: Probe = no_external_cas,
        cross_sign: CrossSign = no_cross_signer,
    ) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._members = members
        self._probe = probe
        self._cross_sign = cross_sign


class MissingError(SwarmError):
    """A NOT_FOUND error for calls whose SwarmKit message differs from the usual one."""

    status = Status.NOT_FOUND


class InconsistentStateError(SwarmError):
    """An object that every cluster must have is missing."""

    status = Status.INTERNAL


def invalid_argument() -> InvalidArgumentError:
    """Return SwarmKit's error for a request that lacks an ID, version or spec."""
    return InvalidArgumentError("invalid argument")
