"""A host that can lose power: each boot has new namespaces, an empty /run and a new boot ID.

It has two disks, so that the node's syncs do not also save the user's files. They are mounted only
inside the host, because the namespaces of other hosts would keep a copy of an outer mount.
"""

import os
import shlex
import shutil
import subprocess
import uuid
from pathlib import Path
from typing import Final

import psutil

from tests.support.faults import power
from tests.support.host import cgroups
from tests.support.nodes.unix_users import NAMES, as_user

_NAMESPACES: Final = ("--net", "--mount", "--pid", "--cgroup")
_DISKS: Final = ("lib", "site")
# PID 1 exits when its input closes, so nothing outlives the test.
_INIT: Final = """
ip link set lo up
mount -t tmpfs -o mode=755 run /run
install -d -m 700 -o "$0" /run/user
mount -t tmpfs shm /dev/shm
for disk in lib site; do mount -o loop $disk.img $disk; chown "$0" $disk; done
mount --bind lib /var/lib
mount --bind lib .local
mount --bind boot_id /proc/sys/kernel/random/boot_id
umount --lazy /sys/fs/cgroup
mount -t cgroup2 cgroup /sys/fs/cgroup
echo booted
cat
exit
"""


def unmet_requirement() -> str:
    """Return why this process cannot boot a host, if it cannot."""
    if reason := power.unmet_requirement():
        return reason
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
    """Its directory is the home and working directory. Only `lib` and `site` lose writes.

    `lib` is also /var/lib and ~/.local.
    """

    def __init__(self, directory: Path, installation: Path, disk: str, *, rootless: bool) -> None:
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
        self._disks = {name: power.Disk(directory / f"{name}.img", disk) for name in _DISKS}
        for name in (*_DISKS, ".local", "output"):
            (directory / name).mkdir()
        for each in self._disks.values():
            each.format()
        shutil.chown(directory, self._user)

    @property
    def root(self) -> Path:
        """The root directory, with the mounts of this boot."""
        return Path(f"/proc/{self._init}/root")

    def path(self, name: str | Path) -> Path:
        """Return a path as the host's processes see it."""
        return self.root / (self.directory / name).relative_to("/")

    def write(self, name: str, text: str) -> None:
        """Save a file as the node's user, without a sync."""
        (path := self.path(name)).parent.mkdir(exist_ok=True)
        path.write_text(text)
        shutil.chown(path, self._user)

    def boot(self) -> None:
        boot_id = uuid.uuid4()
        (self.directory / "boot_id").write_text(f"{boot_id}\n")
        self._cgroup = cgroups.create(f"sequence-{boot_id}")
        argv = ["unshare", *_NAMESPACES, "--fork", "--mount-proc", "bash", "-ec", _INIT, self._user]
        self._power = self._spawn(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._power.stdout.readline(), "the host did not boot"
        self._init = psutil.Process(self._power.pid).children()[0].pid

    def cut_power(self) -> None:
        """Like `power_off`, but lose the unsynced writes."""
        power.cut(self._cgroup, {self.path(name): disk for name, disk in self._disks.items()})
        self.power_off()

    def power_off(self) -> None:
        """Kill every process at once, and unmount the disks."""
        self._power.communicate()
        while self._children:
            self._children.pop().wait()
        for disk in self._disks.values():
            disk.wait_until_released()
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
