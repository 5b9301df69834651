"""A host that can lose power: each boot has new namespaces, an empty /run and a new boot ID."""

import os
import shlex
import shutil
import subprocess
import uuid
from pathlib import Path
from typing import Final

import psutil

from tests.support import cgroups
from tests.support.unix_users import NAMES, as_user

_NAMESPACES: Final = ("--net", "--mount", "--pid", "--cgroup")
# PID 1 exits when its input closes, so nothing outlives the test.
_INIT: Final = """
ip link set lo up
mount -t tmpfs -o mode=755 run /run
install -d -m 700 -o "$0" /run/user
mount -t tmpfs shm /dev/shm
mount --bind lib /var/lib
mount --bind boot_id /proc/sys/kernel/random/boot_id
umount --lazy /sys/fs/cgroup
mount -t cgroup2 cgroup /sys/fs/cgroup
echo booted
cat
exit
"""


def unmet_requirement() -> str:
    """Return why this process cannot boot a host, if it cannot."""
    if os.geteuid():
        return "requires root"
    if not (cgroup := cgroups.create(f"sequence-{os.getpid()}")):
        return "requires cgroup v2"
    cgroups.remove(cgroup)
    probe = subprocess.run(["unshare", *_NAMESPACES, "true"], capture_output=True, check=False)
    return "requires a PID namespace" if probe.returncode else ""


class Command:
    """A command that was started on a host."""

    def __init__(self, line: str, process: subprocess.Popen, log: Path) -> None:
        self.line = line
        self._process = process
        self._log = log

    @property
    def status(self) -> int | None:
        return self._process.poll()

    @property
    def output(self) -> str:
        return self._log.read_text(errors="replace").strip()

    def wait(self) -> None:
        self._process.wait()

    def __str__(self) -> str:
        return f"$ {self.line}\n{self.output[-1500:]}\n[exit status {self.status}]"


class Host:
    """Its directory is the home and working directory, and has /var/lib in `lib`."""

    def __init__(self, directory: Path, installation: Path, *, rootless: bool) -> None:
        self.directory = directory
        self.commands: list[Command] = []
        self.cpu_seconds = 0.0
        self._user = NAMES[0] if rootless else "root"
        self._children: list[subprocess.Popen] = []
        self._environment = {
            "PATH": f"{installation}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(directory),
            "XDG_RUNTIME_DIR": "/run/user",
        }
        (directory / "lib").mkdir()
        (directory / "output").mkdir()
        shutil.chown(directory, self._user)

    @property
    def root(self) -> Path:
        """The root directory, with the mounts of this boot."""
        return Path(f"/proc/{self._init}/root")

    def boot(self) -> None:
        boot_id = uuid.uuid4()
        (self.directory / "boot_id").write_text(f"{boot_id}\n")
        self._cgroup = cgroups.create(f"sequence-{boot_id}")
        argv = ["unshare", *_NAMESPACES, "--fork", "--mount-proc", "bash", "-ec", _INIT, self._user]
        self._power = self._spawn(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._power.stdout.readline(), "the host did not boot"
        self._init = psutil.Process(self._power.pid).children()[0].pid

    def power_off(self) -> None:
        """Kill every process at once. Unlike a real power cut, this keeps the page cache."""
        self._power.communicate()
        while self._children:
            self._children.pop().wait()
        self.cpu_seconds += cgroups.cpu_seconds(self._cgroup)
        cgroups.remove(self._cgroup)

    def start(self, line: str) -> Command:
        argv = ["env", "--default-signal", *shlex.split(line)]
        if self._user != "root":
            argv = as_user(self._user, *argv)
        argv = ["nsenter", f"--target={self._init}", *_NAMESPACES, "--wd", *argv]
        log = self.directory / "output" / str(len(self.commands))
        with log.open("wb") as file:
            process = self._spawn(argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        self.commands.append(Command(line, process, log))
        return self.commands[-1]

    def _spawn(self, argv: list[str], **streams) -> subprocess.Popen:
        process = subprocess.Popen(
            cgroups.wrap(self._cgroup, argv),
            cwd=self.directory,
            env=self._environment,
            start_new_session=True,
            **streams,
        )
        self._children.append(process)
        return process
