"""Files that processes share through the state directory, and that work while its disk fails.

If the disk does not accept new content promptly, it goes to a mirror on the node's tmpfs, and the
write is retried in the background. Readers prefer the mirror, which exists only until the disk has
caught up. A mirror survives a restart of swarmd, but not of the host.
"""

import contextlib
import json
from pathlib import Path
from typing import Any

from swarmd.state.state_dir import StateDir


def mirror_path(path: Path) -> Path:
    """Return the mirror of a file in `run` or `worker`. Raise OSError if there is no tmpfs."""
    state_dir = StateDir(path.parent.parent)
    if (volatile := state_dir.volatile) == state_dir:
        raise FileNotFoundError(f"{state_dir.root} has no directory on a tmpfs")
    return volatile.root / path.parent.name / path.name


def read(path: Path) -> bytes:
    """Return the latest content of a mirrored file. May raise OSError."""
    data = read_mirror(path)
    return path.read_bytes() if data is None else data


def read_mirror(path: Path) -> bytes | None:
    with contextlib.suppress(OSError):
        return mirror_path(path).read_bytes()
    return None


def read_report(state_dir: StateDir) -> dict[str, Any]:
    """Return the node's last status report, which is empty if it is unreadable or a copy."""
    try:
        report = json.loads(read(state_dir.node_report))
    except (OSError, ValueError):
        return {}
    return report if isinstance(report, dict) and not is_copied(report, state_dir) else {}


def is_copied(facts: dict[str, Any], state_dir: StateDir) -> bool:
    """Return whether the report names the processes and sockets of another directory's node."""
    socket = Path(facts.get("supervisord", "").removeprefix("unix://"))
    source = StateDir(Path(facts.get("state_dir", socket.parent)))  # not stored before 0.7.0
    try:
        is_node = source.root.is_absolute() and source.node_report.exists()
        return is_node and not source.root.samefile(state_dir.root)
    except OSError:
        return False
