"""Run a Debian root file system in its own namespaces, without a network or an init system."""

import subprocess
from pathlib import Path
from typing import Self

from tests.support.debian import Shell

_COMMAND_TIMEOUT = 900
_ENVIRONMENT = (
    "HOME=/root",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "DEBIAN_FRONTEND=noninteractive",
    "PIP_COMPILE=false",
)
# The shell stays as PID 1, which reaps orphans, until its input is closed. /opt is a separate file
# system so that a test can fill it.
_INIT = """
    ip link set lo up
    mount --bind "$1" "$1"
    cd "$1"
    mount --rbind /dev dev
    mount -t proc proc proc
    mount -t sysfs -o ro sysfs sys
    mount -t tmpfs -o mode=755 tmpfs run
    mount -t tmpfs -o mode=755,size=2G tmpfs opt
    mkdir srv/dist
    mount --bind -o ro "$2" srv/dist
    pivot_root . mnt
    hash -r
    umount --lazy /mnt
    echo ready
    cat
    exit
"""


class System(Shell):
    """A running system with the release files in /srv/dist."""

    def __init__(self, tree: Path, dist: Path) -> None:
        self.tree = tree
        self._dist = dist

    def __enter__(self) -> Self:
        unshare = ["unshare", "--mount", "--net", "--uts", "--ipc", "--pid", "--kill-child"]
        command = [*unshare, "bash", "-ec", _INIT, "init", self.tree, self._dist]
        self._init = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._init.stdout.readline() == b"ready\n"
        return self

    def __exit__(self, *_: object) -> None:
        self._init.communicate()  # the kernel kills the other processes when PID 1 exits

    def run(self, script: str) -> tuple[int, str]:
        pid = self._init.pid
        namespaces = [
            "--mount",
            "--net",
            "--uts",
            "--ipc",
            f"--pid=/proc/{pid}/ns/pid_for_children",
        ]
        enter = ["nsenter", f"--target={pid}", *namespaces, "env", "-i", *_ENVIRONMENT]
        result = subprocess.run(
            [*enter, "bash", "-ec", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=_COMMAND_TIMEOUT,
            check=False,
        )
        return result.returncode, result.stdout.decode(errors="replace").strip()

    def start_service(self) -> str:
        """Start the node and a service that has a data directory; return the task's PID."""
        self.check("""
            swarmd start
            swarmctl service create --name app --data-directory host \
              sh -c 'echo precious >>"$DATA_DIRECTORY/file"; exec sleep 1d'
        """)
        return self.task_pid()

    def task_pid(self) -> str:
        self.wait("swarmd status && pgrep -fx 'sleep 1d'")
        return self.check("pgrep -fx 'sleep 1d'")
