"""Persist the managers' addresses in state.json, in SwarmKit's format.

[{"node_id": "…", "addr": "10.0.0.5:4242"}, …]

A worker cannot find its cluster without this list, so worker/managers.json holds a copy.
"""

import contextlib
import json
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from swarmd.common.logs import fields, get_logger
from swarmd.errors import CorruptStateError
from swarmd.state.state_dir import update_file

log = get_logger(__name__)
_COPY: Final = "worker/managers.json"


@dataclass(frozen=True, slots=True, order=True)
class Remote:
    """A manager's node ID (empty if unknown) and its host:port address."""

    node_id: str
    addr: str


def load(path: Path) -> list[Remote]:
    """Return the saved managers, if any. Raise CorruptStateError if neither file is readable."""
    try:
        return _read(path) or _read_copy(path)
    except CorruptStateError as error:
        if not (remotes := _read_copy(path)):
            raise
        log.warning("using the copy of the list of managers", extra=fields(reason=error))
        return remotes


def save(path: Path, remotes: Iterable[Remote]) -> None:
    """Replace the files atomically, or raise OSError."""
    data = json.dumps([_format_entry(remote) for remote in sorted(remotes)]).encode()
    update_file(path, data)
    with contextlib.suppress(FileNotFoundError):
        update_file(path.parent / _COPY, data)


def _read_copy(path: Path) -> list[Remote]:
    with contextlib.suppress(CorruptStateError):
        return _read(path.parent / _COPY)
    return []


def _read(path: Path) -> list[Remote]:
    try:
        text = path.read_bytes()
    except (FileNotFoundError, NotADirectoryError):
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


def _parse_entry(entry: dict[str, Any]) -> Remote:
    node_id, addr = entry.get("node_id", ""), entry["addr"]
    if not isinstance(node_id, str) or not isinstance(addr, str):
        msg = f"invalid entry: {entry}"
        raise TypeError(msg)
    return Remote(node_id, addr)


def _format_entry(remote: Remote) -> dict[str, str]:
    entry = {"node_id": remote.node_id} if remote.node_id else {}
    return {**entry, "addr": remote.addr}
