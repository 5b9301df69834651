"""Run clients as other Unix users, with accounts that exist on every Debian host."""

import os
import subprocess
import sys
from dataclasses import dataclass

import pytest

from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT

NAMES = ("games", "mail", "news", "uucp")
"""Each has a primary group of the same name."""


def open_to_users(node: RealNode) -> None:
    """Let other users reach the node's sockets, as they can in /run."""
    if os.getuid():
        pytest.skip("requires root")
    node.root.chmod(0o755)


def as_user(name: str, *command: str) -> list[str]:
    """Wrap a command. Its capability lets the user read a private checkout, but opens no socket."""
    return [
        *("setpriv", f"--reuid={name}", f"--regid={name}", "--init-groups"),
        *("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search", *command),
    ]


@dataclass(frozen=True)
class User:
    """A Unix user on the node's host."""

    node: RealNode
    name: str

    def argv(self, *command: str) -> list[str]:
        return as_user(self.name, *command)

    @property
    def environment(self) -> dict[str, str]:
        return self.node.environment | {"HOME": "/nonexistent", "USER": self.name}

    def run(self, *command: str, stdin: str = "", **variables: str):
        return subprocess.run(
            self.argv(*command),
            input=stdin,
            env=self.environment | variables,
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def ctl(self, *args: str, stdin: str = ""):
        return self.run(sys.executable, "-m", "swarmd.ctl", *args, stdin=stdin)

    def output(self, *args: str, stdin: str = "") -> str:
        """Run a swarmctl command that must succeed."""
        result = self.ctl(*args, stdin=stdin)
        assert 0 == result.returncode, result.stdout + result.stderr
        return result.stdout

    def grant(self, role: str, *flags: str) -> "User":
        """Grant a role, and wait until the user sockets are open."""
        result = self.node.ctl("role", "grant", role, f"--user={self.name}", *flags)
        assert 0 == result.returncode, result.stderr
        sockets = list(self.node.root.glob("*-users.sock"))
        wait(lambda: all(path.stat().st_mode & 0o002 for path in sockets), "open user sockets")
        return self

    def revoke(self) -> None:
        result = self.node.ctl("role", "revoke", f"--user={self.name}")
        assert 0 == result.returncode, result.stderr
