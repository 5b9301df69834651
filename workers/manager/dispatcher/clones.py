"""Detection of cloned nodes, caused by a copied state directory or a VM restored twice.

Both hosts would run all of the node's tasks. When a second host registers, the first host's streams
are therefore closed. A live agent resumes its session immediately, and the second host is rejected.
If the first host reconnects late, its older session identifies it and it regains the node. A
rejected host first gets a session without tasks, so that any agent stops the tasks it has started,
and then an error.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from random import Random
from typing import Final

from swarmd import api
from swarmd.api.conditions import NodeCondition
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import PermissionDeniedError
from workers.manager.dispatcher.sessions import Sessions

log = get_logger(__name__)
_PREFIX: Final = "copy-"
_RESUME_TIMEOUT_SECONDS: Final = 2.0  # agents normally reconnect within 0.2 s
_STOP_TASKS_SECONDS: Final = 10.0


class DuplicateNodeError(PermissionDeniedError):
    """The node is already running on another host."""

    def __init__(self, node_id: str, host: str) -> None:
        fix = "run `swarmd leave` on this host, then `swarmd join`"
        super().__init__(
            NodeCondition.CLONE.text(f"node {node_id} is already running at {host}", fix)
        )


def warning(host: str) -> str:
    """Return the status message of a node that has a clone."""
    return f"{host} has a copy of this node's state directory and was rejected"


def is_clone_session(session_id: str) -> bool:
    """Return whether the ID belongs to the empty session of a clone."""
    return session_id.startswith(_PREFIX)


class CloneDetector:
    """A detector that distinguishes a clone from a node whose address changed.

    `wake` makes a node's streams revalidate their session.
    """

    def __init__(
        self, sessions: Sessions, wake: Callable[[str], None], clock: Clock, rng: Random
    ) -> None:
        self._sessions = sessions
        self._wake = wake
        self._clock = clock
        self._rng = rng
        self._notified: set[tuple[str, str]] = set()

    async def find_original(self, node_id: str, session_id: str, host: str) -> str:
        """Return the original host if the caller at `host` is a clone, or "" otherwise."""
        if original := self._sessions.find_original(node_id, session_id, host):
            return original
        conflict = self._sessions.find_conflict(node_id, session_id, host)
        if conflict is None:
            return ""
        resumed = conflict.resumed = asyncio.Event()
        self._wake(node_id)
        await wait_event(resumed, self._clock, _RESUME_TIMEOUT_SECONDS)
        conflict.resumed = None
        return self._sessions.refuse(conflict, host) if resumed.is_set() else ""

    async def reject(self, node_id: str, host: str, original: str) -> AsyncIterator[str]:
        """Yield an empty session's ID on the first attempt, then raise DuplicateNodeError."""
        if (node_id, host) not in self._notified:
            self._notified.add((node_id, host))
            details = fields(node=node_id, at=original, copy=host)
            log.warning(
                "two hosts use copies of one state directory: refused the second", extra=details
            )
            yield f"{_PREFIX}{ids.new_id(self._rng)}"
            await self._clock.sleep(_STOP_TASKS_SECONDS)
        raise DuplicateNodeError(node_id, original)

    async def no_assignments(self) -> AsyncIterator[api.AssignmentsMessage]:
        """Yield an empty assignment set and keep the stream open while the tasks stop."""
        yield api.AssignmentsMessage(results_in="1")
        await self._clock.sleep(_STOP_TASKS_SECONDS)
