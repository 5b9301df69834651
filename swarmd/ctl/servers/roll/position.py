"""A roll's position and lock, stored as a SwarmKit resource.

The lock needs no clock. A client that finds it held marks it as challenged, and takes it over
unless the holder clears that mark in time. A holder saves before each step, so one that was only
disconnected stops before its next step. It also saves periodically, so that the leader can report
an abandoned roll.
"""

import asyncio
import contextlib
import json
import os
import socket
import time
from dataclasses import asdict, dataclass, replace
from typing import Final, Self

import click
from grpc import StatusCode, aio

from swarmd import api
from swarmd.api import times
from swarmd.ctl.client.connection import Control
from swarmd.ctl.servers.waiting import POLL_SECONDS, describe_outage
from swarmd.errors import FailedPreconditionError, SwarmError, UnavailableError
from swarmd.rpc import rolls
from swarmd.rpc.rolls import Position

CHALLENGE_SECONDS: Final = 15.0
_CONFLICTS: Final = (StatusCode.ALREADY_EXISTS, StatusCode.INVALID_ARGUMENT, StatusCode.NOT_FOUND)


class LockLostError(SwarmError):
    """Another client has taken over the roll."""


@dataclass(frozen=True, slots=True)
class Stored:
    """One version of the stored position."""

    resource: api.Resource
    position: Position

    @classmethod
    async def read(cls, control: Control) -> Self | None:
        request = api.ListResourcesRequest(
            filters=api.ListResourcesRequest.Filters(kind=rolls.NAME)
        )
        for resource in (await control.api.ListResources(request)).resources:
            if (position := Position.parse(resource)) is None:
                raise FailedPreconditionError(
                    "a newer version of swarmctl has started a roll: finish it with that version"
                )
            return cls(resource, position)
        return None

    def resumes(self, digest: str, now: float) -> bool:
        age = now - times.seconds(self.resource.meta.updated_at)
        return self.position.digest == digest and age < rolls.RESUME_SECONDS


async def require_unlocked(control: Control, stored: Stored, seconds: float) -> None:
    """Raise FailedPreconditionError if the roll's client responds within this time."""
    if not (holder := stored.position.holder):
        return
    kind = "retirement" if stored.position.digest == rolls.RETIREMENT else "roll"
    click.echo(f"Checking whether the previous {kind} is running (up to {seconds:g} s)", err=True)
    challenge = replace(stored.position, is_challenged=True)
    deadline = time.monotonic() + seconds
    is_silent = await _write(control, stored, challenge)
    while is_silent and time.monotonic() < deadline:
        await asyncio.sleep(POLL_SECONDS)
        current = await Stored.read(control)
        is_silent = current is not None and current.position == challenge
    if not is_silent:
        raise FailedPreconditionError(
            f"another {kind} is running ({holder}): wait for it or stop it"
        )
    stored.position.is_challenged = True


class Lock:
    """This client's right to change the position. The first `save` acquires it."""

    def __init__(self, control: Control, position: Position, previous: Stored | None) -> None:
        self.position = position
        self._control = control
        self._previous = previous.position if previous else None
        self._holder = f"process {os.getpid()} on {socket.gethostname()}, {os.urandom(3).hex()}"
        self._is_acquired = False
        self._saved_at = 0.0
        self._writing = asyncio.Lock()

    async def save(self, *, release: bool = False) -> None:
        """Store the position, or raise LockLostError."""
        async with self._writing:
            self.position.holder = "" if release else self._holder
            self.position.is_challenged = False
            if not await _write(self._control, await self._read(), self.position):
                raise UnavailableError("another client is changing the roll's position")
            self._is_acquired, self._saved_at = True, time.monotonic()

    async def defend(self) -> None:
        """Answer challenges, and show that this client is alive, until the lock is lost."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            try:
                is_due = time.monotonic() >= self._saved_at + rolls.REFRESH_SECONDS
                if (stored := await self._read()) and (is_due or stored.position.is_challenged):
                    await self.save()
            except (aio.AioRpcError, UnavailableError) as error:
                describe_outage(error)

    async def delete(self) -> None:
        """Remove the position of a finished roll."""
        stored = await Stored.read(self._control)
        if stored and stored.position.holder == self._holder:
            request = api.RemoveResourceRequest(resource_id=stored.resource.id)
            await self._control.api.RemoveResource(request)

    async def _read(self) -> Stored | None:
        stored = await Stored.read(self._control)
        current = stored.position if stored else None
        is_free = not self._is_acquired and current == self._previous
        if not is_free and (current is None or current.holder != self._holder):
            raise LockLostError("another client has taken over the roll")
        return stored


async def _write(control: Control, stored: Stored | None, position: Position) -> bool:
    """Replace this version of the position. Return False if another client was faster."""
    annotations = api.Annotations(name=rolls.NAME, labels={rolls.REFRESH_LABEL: "true"})
    payload = api.Resource().payload
    payload.type_url, payload.value = rolls.FORMAT, json.dumps(asdict(position)).encode()
    try:
        if stored:
            await control.api.UpdateResource(
                api.UpdateResourceRequest(
                    resource_id=stored.resource.id,
                    resource_version=stored.resource.meta.version,
                    annotations=annotations,
                    payload=payload,
                )
            )
        else:
            with contextlib.suppress(aio.AioRpcError):  # it exists, or the next call fails too
                await control.api.CreateExtension(
                    api.CreateExtensionRequest(annotations=api.Annotations(name=rolls.NAME))
                )
            await control.api.CreateResource(
                api.CreateResourceRequest(annotations=annotations, kind=rolls.NAME, payload=payload)
            )
    except aio.AioRpcError as error:
        if error.code() not in _CONFLICTS:
            raise
        return False
    return True
