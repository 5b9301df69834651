"""Report the programs that a stopped node leaves running."""

import os
import xmlrpc.client

from swarmd.cli.containers import count_containers
from swarmd.cli.last_options import STATE_DIR
from swarmd.cli.lifecycle import count_tasks
from swarmd.cli.node_state import stall_error
from swarmd.errors import SwarmError
from swarmd.state import locations
from swarmd.state.state_dir import StateDir


def describe(state_dir: StateDir) -> list[str]:
    """Return the lines of a warning, or none if no task is running."""
    count = _count(state_dir)
    if count == 0:
        return []
    subject, them = f"{count} processes are still running", "them"
    if count == 1:
        subject, them = "1 process is still running", "it"
    elif count is None:
        subject = "Programs may still be running"
    lines = [
        f"{subject}, but nothing restarts {them} after a crash.",
        f"`swarmd start` supervises {them} again, and `swarmd stop --tasks` stops {them}.",
    ]
    if str(state_dir.root) != os.environ.get(STATE_DIR, locations.default().state_dir):
        lines.append(f"Use --state-dir {state_dir.root} with either command.")
    return lines


def _count(state_dir: StateDir) -> int | None:
    """Return the number of running tasks, or None if an engine does not respond."""
    try:
        if stall_error(state_dir):
            return None
        return count_tasks(state_dir) + count_containers(state_dir)
    except (SwarmError, OSError, xmlrpc.client.Fault):
        return None
