"""Reach a manager on another host through the system's `ssh`.

    command ── private Unix socket ──▶ Relay ── ssh ──▶ swarmctl dial-stdio ──▶ manager's socket

SSH authenticates the user and encrypts the traffic. The manager identifies the Unix user that
`swarmctl dial-stdio` runs as.
"""

import os


def contexts_path() -> str:
    """Return the path of the file with the saved contexts."""
    directory = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111 - never raises
    return f"{directory}/swarmctl/contexts.json"
