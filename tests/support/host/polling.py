"""Wait for a condition outside an event loop."""

import time
from collections.abc import Callable


def eventually(condition: Callable[[], object], seconds: float = 30.0) -> float:
    """Poll until the condition is true and return the elapsed seconds. Fail on timeout."""
    started = time.monotonic()
    while not condition():
        assert time.monotonic() - started < seconds, "timed out waiting for the condition"
        time.sleep(0.01)
    return time.monotonic() - started
