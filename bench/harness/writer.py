"""A client that writes continuously and measures interruptions."""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager

import grpc
from docker.errors import DockerException

from bench.harness.daemon import wait

Connector = Callable[[], AbstractContextManager[Callable[[], object]]]
"""Connects to a manager, and yields a function that durably creates one object or raises."""
_OBSERVATION_SECONDS = 4.0
_RETRY_INTERVAL = 0.005


class Writer(threading.Thread):
    """A thread that creates objects in a loop, and switches to the next manager after an error."""

    def __init__(self, connectors: Sequence[Connector]) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[float] = []
        self._connectors = connectors
        self._stopped = threading.Event()

    def run(self) -> None:
        for connect in itertools.cycle(self._connectors):
            with (
                contextlib.suppress(OSError, grpc.RpcError, DockerException),
                connect() as create,
            ):
                while not self._stopped.is_set():
                    create()
                    self.acknowledged.append(time.monotonic())
            if self._stopped.wait(_RETRY_INTERVAL):
                return

    def stop(self) -> None:
        self._stopped.set()
        self.join()

    def wait_first(self) -> None:
        wait(lambda: self.acknowledged)

    def gap_after(self, since: float) -> float:
        """Return the longest gap between acknowledged writes in the few seconds after `since`."""
        wait(lambda: self.acknowledged and self.acknowledged[-1] > since + _OBSERVATION_SECONDS)
        last = max(timestamp for timestamp in self.acknowledged if timestamp < since)
        timestamps = [timestamp for timestamp in self.acknowledged if timestamp >= last]
        return max(later - earlier for earlier, later in itertools.pairwise(timestamps))
