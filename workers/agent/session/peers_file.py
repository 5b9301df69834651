"""Persist the managers' addresses in state.json, in SwarmKit's format.

[{"node_id": "…", "addr": "10.0.0.5:4242"}, …]
"""

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from swarmd.errors import CorruptStateError
from swarmd.state.state_dir import update_file
from workers.agent.session.remotes import Remote


def load(path: Path) -> list[Remote]:
    """Return the saved managers, if any. Raise CorruptStateError if the file is unreadable."""
    try:
        text = path.read_bytes()
    except FileNotFoundError:
        return []
    except OSError as error:
        msg = f"{path} cannot be read: {error.strerror}"
        raise CorruptStateError(msg) from error
    try:
        return [_parse_entry(entry) for entry in json.loads(text) or []]
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        msg = (
            f"{path} is not a list of managers: if this node finds none, start it with --join-addr"
        )
        raise CorruptStateError(msg) from error


def save(path: Path, remotes: Iterable[Remote]) -> None:
    """Replace the file atomically, or raise OSError."""
    entries = [_format_entry(remote) for remote in sorted(remotes)]
    update_file(path, json.dumps(entries).encode())


def _parse_entry(entry: dict[str, Any]) -> Remote:
    node_id, addr = entry.get("node_id", ""), entry["addr"]
    if not isinstance(node_id, str) or not isinstance(addr, str):
        msg = f"invalid entry: {entry}"
        raise TypeError(msg)
    return Remote(node_id, addr)


def _format_entry(remote: Remote) -> dict[str, str]:
    entry = {"node_id": remote.node_id} if remote.node_id else {}
    return {**entry, "addr": remote.addr}
