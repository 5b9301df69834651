"""Detects one node on two hosts: a copied state directory, or a machine restored twice.

Both hosts would run every task of the node. So when a second host registers as the node, the
session of the first is closed: a live agent comes back at once with the same session, and then the
second host is refused. A first host that comes back late still shows an older session than the
second one's, and gets the node back (`sessions`). The refused host gets a session without tasks
first, so that any agent there stops what it started, and then the reason.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from random import Random
from typing import Final

from swarmd import api, ids
from swarmd.clock import Clock, wait_event
from swarmd.errors import PermissionDeniedError
from swarmd.logs import fields, get_logger
from workers.manager.dispatcher.sessions import Sessions

log = get_logger(__name__)
_PREFIX: Final = "copy-"
_PROOF_SECONDS: Final = 2.0  # agents are back in a fifth of a second
_LAST_ORDERS_SECONDS: Final = 10.0  # for its tasks to end


class DuplicateNodeError(PermissionDeniedError):
    """The node is another host's."""

    def __init__(self, node_id: str, host: str) -> None:
        super().__init__(
            f"node {node_id} runs at {host} already: this state directory is a copy;"
            " `swarmd leave` here, then `swarmd join`"
        )


def warning(host: str) -> str:
    """What the node's status says meanwhile."""
    return f"{host} has a copy of this node's state directory, and is refused"


def is_clone_session(session_id: str) -> bool:
    """Whether that session has no tasks, and nothing to report."""
    return session_id.startswith(_PREFIX)


class CloneDetector:
    """Tells a copy from a node that moved, and what to do then; `wake` has its streams look up."""

    def __init__(
        self, sessions: Sessions, wake: Callable[[str], None], clock: Clock, rng: Random
    ) -> None:
        self._sessions = sessions
        self._wake = wake
        self._clock = clock
        self._random = rng
        self._told: set[tuple[str, str]] = set()

    async def find_original(self, node_id: str, session_id: str, host: str) -> str:
        """Where the node runs, if the caller at `host` with that session is a copy; else empty."""
        if first := self._sessions.find_original(node_id, session_id, host):
            return first
        rival = self._sessions.find_conflict(node_id, session_id, host)
        if rival is None:
            return ""
        proof = rival.resumed = asyncio.Event()
        self._wake(node_id)
        await wait_event(proof, self._clock, _PROOF_SECONDS)
        rival.resumed = None
        return self._sessions.refuse(rival, host) if proof.is_set() else ""

    async def reject(self, node_id: str, host: str, first: str) -> AsyncIterator[str]:
        """The id of a session without tasks, where that is due; raises RunsElsewhereError then."""
        if (node_id, host) not in self._told:
            self._told.add((node_id, host))
            details = fields(node=node_id, at=first, copy=host)
            log.warning(
                "two hosts use copies of one state directory: refused the second", extra=details
            )
            yield f"{_PREFIX}{ids.new_id(self._random)}"
            await self._clock.sleep(_LAST_ORDERS_SECONDS)
        raise DuplicateNodeError(node_id, first)

    async def no_assignments(self) -> AsyncIterator[api.AssignmentsMessage]:
        """A full set of nothing, as long as the session lasts."""
        yield api.AssignmentsMessage(results_in="1")
        await self._clock.sleep(_LAST_ORDERS_SECONDS)
