"""Run a Debian root file system in its own namespaces, with or without systemd."""

import contextlib
import os
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Self

import psutil

from tests.support.debian import Shell
from tests.support.nodes.cluster import wait
from workers.agent.executors.supervisor.isolation import cgroup_mount

_COMMAND_TIMEOUT = 900
_ENVIRONMENT = (
    "HOME=/root",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "DEBIAN_FRONTEND=noninteractive",
    "PIP_COMPILE=false",
)
_NAMESPACES = ("--mount", "--net", "--uts", "--ipc", "--cgroup", "--pid")
# The system shares the kernel, so it must not change the clock, modules, devices or global sysctls.
_RESTRICT = ("setpriv", "--bounding-set=-sys_time,-sys_module,-syslog", "env", "-i", *_ENVIRONMENT)
_JOIN_CGROUP = ("sh", "-ec", 'echo 0 >"$0/cgroup.procs"; exec "$@"')
_POWER_OFF = signal.SIGRTMIN + 4
_MOUNTS = """
    ip link set lo up
    mount --rbind "$1" "$1"
    cd "$1"
    mount -t tmpfs -o mode=755 tmpfs dev
    cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev
    mkdir -p dev/{pts,shm} srv/dist
    mount -t devpts -o ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx dev
    mount -t tmpfs tmpfs dev/shm
    mount -t proc proc proc
    mount --bind proc/sys proc/sys
    mount --bind proc/sys/net proc/sys/net
    mount -o remount,bind,ro proc/sys
    mount -t sysfs -o ro sysfs sys
    mount -t tmpfs -o mode=755 tmpfs run
    mount --bind -o ro "$2" srv/dist
    pivot_root . mnt
    hash -r
    umount --lazy /mnt
    exec "${@:3}"
"""


class System(Shell):
    """A running system with the release files in /srv/dist, and no network or init system."""

    # The shell stays as PID 1, which reaps orphans. /opt is a separate file system so that a test
    # can fill it.
    _INIT = "mount -t tmpfs -o mode=755,size=2G tmpfs /opt; echo ready; cat; exit"

    def __init__(self, tree: Path, dist: Path) -> None:
        self.tree = tree
        self._dist = dist

    def __enter__(self) -> Self:
        self._start()
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(psutil.NoSuchProcess):
            self.init.kill()  # the kernel kills the other processes
        self._unshare.communicate()

    def _start(self, *wrapper: str | Path) -> None:
        unshare = ("setpriv", "--pdeathsig=KILL", "unshare", *_NAMESPACES, "--kill-child")
        mount = ("bash", "-ec", _MOUNTS, "init", self.tree, self._dist)
        command = [*wrapper, *unshare, *mount, *_RESTRICT, "bash", "-ec", self._INIT]
        self._unshare = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._unshare.stdout.readline() == b"ready\n"
        (self.init,) = psutil.Process(self._unshare.pid).children()

    def _enter(self) -> list[str | Path]:
        return ["nsenter", f"--target={self.init.pid}", *_NAMESPACES, *_RESTRICT]

    def run(self, script: str) -> tuple[int, str]:
        result = subprocess.run(
            [*self._enter(), "bash", "-ec", script],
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


class SystemdSystem(System):
    """A system with systemd as PID 1, in its own cgroup. It can boot again after it has stopped."""

    _INIT = """
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        cat /proc/sys/kernel/random/uuid >/run/boot_id
        mount --bind -o ro /run/boot_id /proc/sys/kernel/random/boot_id
        mount --make-rshared /
        echo ready
        read
        container=other exec /sbin/init >/dev/null
    """

    def __enter__(self) -> Self:
        assert cgroup_mount(), "systemd requires cgroup v2"
        self.cgroup = Path(tempfile.mkdtemp(prefix="debian-", dir=cgroup_mount()))
        self.cgroup.chmod(0o755)
        (self.cgroup / "init.scope").mkdir()
        self._start(*_JOIN_CGROUP, self.cgroup)
        # A cgroup that contains a process cannot delegate controllers.
        (self.cgroup / "init.scope/cgroup.procs").write_text(str(self._unshare.pid))
        os.write(self._unshare.stdin.fileno(), b"boot\n")
        return self

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        events = self.cgroup / "cgroup.events"  # In a power cut, unshare may end first.
        wait(lambda: "populated 0" in events.read_text(), "the end of the system's processes")
        for directory, _, _ in os.walk(self.cgroup, topdown=False):
            Path(directory).rmdir()

    def _enter(self) -> list[str | Path]:
        return [*_JOIN_CGROUP, self.cgroup / "init.scope", *super()._enter()]

    def wait_for_boot(self) -> None:
        self.wait("systemctl is-active multi-user.target")

    def shut_down(self) -> None:
        self.init.send_signal(_POWER_OFF)
        self.wait_for_halt()

    def wait_for_halt(self) -> None:
        self._unshare.wait(_COMMAND_TIMEOUT)

    def has_halted(self) -> bool:
        return self._unshare.poll() is not None
