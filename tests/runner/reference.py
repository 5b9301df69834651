"""The unit of the budgets: the CPU time of a fixed computation on this machine.

It is sampled throughout the run, because a shared machine's speed varies. It uses none of the
project's code, so that a slower product cannot raise its own budget. The unit tests would not do
as a reference, because they grow.
"""

import ast
import statistics
import threading
import time
from typing import Final, Self

# Changing either of these changes every budget.
_SOURCE: Final = "def f(a, b=1):\n    return {key: [a + b, str(key)] for key in range(9)}\n" * 200
_SAMPLES_PER_UNIT: Final = 50
_INTERVAL_SECONDS: Final = 3.0


class Reference:
    """Takes samples in a thread until its block ends."""

    def __init__(self) -> None:
        self._samples = [_sample()]
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()

    @property
    def seconds(self) -> float:
        """The CPU time of one unit."""
        return statistics.mean(self._samples) * _SAMPLES_PER_UNIT

    def _run(self) -> None:
        while not self._stopped.wait(_INTERVAL_SECONDS):
            self._samples.append(_sample())


def _sample() -> float:
    start = time.thread_time()
    ast.unparse(ast.parse(_SOURCE))
    return time.thread_time() - start
