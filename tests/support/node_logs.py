"""The logs of real nodes, for the report of a failed test. Teardown deletes the files."""

from collections.abc import Callable, Iterator

_MAX_LINES = 60

_running: dict[str, Callable[[], str]] = {}
_finished: dict[str, str] = {}


def add(name: str, read_log: Callable[[], str]) -> None:
    _running[name] = read_log


def finish(name: str) -> None:
    """Keep a node's log until the next test starts."""
    if read_log := _running.pop(name, None):
        _finished[name] = read_log()


def clear_finished() -> None:
    _finished.clear()


def report_sections() -> Iterator[tuple[str, str]]:
    """Yield a title and the last lines of each node that the current test could have used."""
    for name, log in (_finished | {name: read() for name, read in _running.items()}).items():
        if log:
            yield f"log of node {name}", "\n".join(log.splitlines()[-_MAX_LINES:])
