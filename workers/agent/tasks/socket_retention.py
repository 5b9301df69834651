"""Decide when the sockets that this node holds for a service are closed."""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.rules.settings import options
from workers.agent.executors.supervisor import program
from workers.agent.executors.supervisor.messages import HeldSocket

LINGER_SECONDS: Final = 10.0
"""How long a manager has to assign the replacement of a task that it has retired."""


class SocketRetention:
    """The deadlines of the sockets that no task needs."""

    def __init__(self) -> None:
        self._close_at: dict[HeldSocket, float] = {}

    @property
    def is_pending(self) -> bool:
        return bool(self._close_at)

    def due(
        self, held: Iterable[HeldSocket], tasks: Iterable[tuple[api.Task, bool]], now: float
    ) -> list[HeldSocket]:
        """Return the sockets to close, given each task and whether it has exited."""
        needed: set[HeldSocket] = set()
        removed: set[HeldSocket] = set()
        for task, has_exited in tasks:
            for address in options.of_task(task).socket:
                socket = _key(HeldSocket(program.names(task)[0], str(address)))
                if not has_exited or task.desired_state <= api.TaskState.RUNNING:
                    needed.add(socket)
                elif task.desired_state == api.TaskState.REMOVE:
                    removed.add(socket)
        self._close_at = {
            socket: now
            if _key(socket) in removed
            else self._close_at.get(socket, now + LINGER_SECONDS)
            for socket in held
            if _key(socket) not in needed
        }
        return [socket for socket, deadline in self._close_at.items() if deadline <= now]


def _key(socket: HeldSocket) -> HeldSocket:
    """Ignore the directory, because a socket below a release link is held by its real path."""
    return socket._replace(address=socket.address.rpartition("/")[2])
