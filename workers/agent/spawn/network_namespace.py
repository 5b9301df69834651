"""The network namespace of a task with a private network.

supervisord holds it open while the task runs. The kernel then deletes it with its devices and
rules, so nothing is left behind, even if supervisord is killed.
"""

import os
import subprocess
from typing import Final

from swarmd.system.sandbox import namespaces

_SETUP_SECONDS: Final = 20.0


class NetworkNamespace:
    """A new, empty namespace. Creating it raises OSError."""

    def __init__(self) -> None:
        with namespaces.restoring_network():
            namespaces.create(namespaces.NETWORK)
            self._descriptor = os.open(namespaces.OWN_NETWORK, os.O_RDONLY)
        self.path = f"/proc/{os.getpid()}/fd/{self._descriptor}"

    def close(self) -> None:
        os.close(self._descriptor)


def set_up(path: str, script: str) -> str:
    """Run the agent's script for the namespace, and return an error message or ""."""
    try:
        result = subprocess.run(  # noqa: S603 - the script contains no user text
            ["/bin/sh", "-ec", script, "sh", path],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env={},
            timeout=_SETUP_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"timed out after {_SETUP_SECONDS:g}s"
    reason = result.stderr.decode(errors="replace").strip().partition("\n")[0]
    return (reason or f"exit code {result.returncode}") if result.returncode else ""
