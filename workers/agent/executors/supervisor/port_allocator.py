"""Ports that this node chooses for its host processes (`swarmd.port=auto`): a free one for each.

They are below those that the kernel gives to outgoing connections, and below those that managers
choose for services. A task's port is noted in its own directory, so an agent that comes later knows
it too; it is another's once that directory is gone.
"""

import contextlib
import socket
import threading
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import Final

from swarmd.state.state_dir import PRIVATE_DIR
from workers.agent.executors.errors import TemporaryError

PORT_RANGE: Final = range(20_000, 30_000)
_NOTE: Final = "port"
_TRIES: Final = 200


class PortAllocator:
    """Those of the tasks whose directories are below one; every call may read from the disk."""

    def __init__(self, tasks: Path, random: Random, numbers: range = PORT_RANGE) -> None:
        self._tasks = tasks
        self._random = random
        self._numbers = numbers
        self._lock = threading.Lock()
        self._taken: dict[str, int] | None = None

    def get(self, directory: Path) -> int:
        """The port of the task that has this directory; 0 where it was given none."""
        with contextlib.suppress(OSError, ValueError):
            return int((directory / _NOTE).read_text())
        return 0

    def allocate(self, directory: Path) -> int:
        """The same each time; raises TemporaryError where no port is free."""
        with self._lock:
            if known := self.get(directory):
                return known
            taken = self._still_taken()
            for _ in range(_TRIES):
                number = self._random.choice(self._numbers)
                if number not in taken and is_free(number):
                    directory.mkdir(mode=PRIVATE_DIR, parents=True, exist_ok=True)
                    (directory / _NOTE).write_text(str(number))
                    assert self._taken is not None
                    self._taken[directory.name] = number
                    return number
        raise TemporaryError(
            f"ports: none of {self._numbers[0]} to {self._numbers[-1]} is free on this node"
        )

    def _still_taken(self) -> Iterable[int]:
        if self._taken is None:
            notes = self._tasks.glob(f"*/{_NOTE}")
            self._taken = {note.parent.name: self.get(note.parent) for note in notes}
        return set(self._taken.values())

    def release(self, directory: Path) -> None:
        """The task is gone."""
        with self._lock:
            if self._taken:
                self._taken.pop(directory.name, None)


def is_free(number: int) -> bool:
    """Nobody listens there, by TCP or UDP."""
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as trial:
            if kind == socket.SOCK_STREAM:  # one that was closed a moment ago is free too
                trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                trial.bind(("", number))
            except OSError:
                return False
    return True
