"""The real nodes of this test process, for health checks and the report of a failed test."""

from collections.abc import Iterator
from typing import Any

_MAX_LINES = 60

_nodes: dict[Any, None] = {}
_finished_logs: dict[str, str] = {}


def add(node: Any) -> None:
    _nodes[node] = None


def nodes() -> set[Any]:
    return set(_nodes)


def finish(node: Any) -> None:
    """Keep a node's log until the next test starts. Teardown deletes the file."""
    _nodes.pop(node, None)
    _finished_logs[node.root.name] = node.log


def clear_finished() -> None:
    _finished_logs.clear()


def report_sections() -> Iterator[tuple[str, str]]:
    """Yield a title and the last log lines of each node that the current test could have used."""
    for name, log in (_finished_logs | {node.root.name: node.log for node in _nodes}).items():
        if log:
            yield f"log of node {name}", "\n".join(log.splitlines()[-_MAX_LINES:])
