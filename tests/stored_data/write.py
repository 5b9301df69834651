"""Write the stored data of releases: `python -m tests.stored_data.write [VERSION...]`.

This requires root, Git's history, gcc, nginx and nftables. Each release runs in its own namespaces,
so the data has a neutral host name and paths. Its clock is set back by two years: whatever expires
has then expired, and the test has the same result today as in later years.
"""

import json
import lzma
import os
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from typing import Final

from tests.stored_data import snapshots
from tests.stored_data.scenario import Scenario
from tests.stored_data.snapshots import HOME
from tests.support.faults.shifted_clock import ShiftedClock
from tests.support.host import mounts
from tests.support.paths import ROOT
from tests.support.versions.releases import RELEASES, check_out, install_release

_AGE_SECONDS: Final = 2 * 365 * 86400
_PATH: Final = "/usr/sbin:/usr/bin:/sbin:/bin"
_UNSHARE: Final = ("unshare", "--mount", "--uts", "--ipc", "--net", "--pid", "--kill-child")
_SET_UP: Final = f"""
umount --recursive /sys/fs/cgroup
mount -t tmpfs tmpfs /dev/shm
echo 0123456789abcdef0123456789abcdef > /etc/machine-id
echo 01234567-89ab-cdef-0123-456789abcdef > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
echo 'nameserver 192.0.2.53' > /etc/resolv.conf
echo '127.0.0.1 localhost server' > /etc/hosts
ip link set lo up
ip link add eth0 type veth peer name unplugged
ip link set unplugged up
ip link set eth0 up
ip address add {snapshots.ADDRESS}/24 dev eth0
ip route add default via 198.18.0.1
"""


def main(arguments: list[str]) -> None:
    match arguments:
        case ["--isolated", version]:
            _prepare(version)
        case ["--prepared", version]:
            _write(version)
        case _:
            if unknown := set(arguments) - RELEASES.keys():
                sys.exit(f"unknown release {min(unknown)}: add it to RELEASES first")
            for version in arguments or RELEASES:
                command = [*_UNSHARE, "--mount-proc", *_command("--isolated", version)]
                subprocess.run(command, cwd=ROOT, check=True)


def _command(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "tests.stored_data.write", *arguments]


def _prepare(version: str) -> None:
    """Set up the new namespaces, and then be their init process until the data is written."""
    socket.sethostname("server")
    mounts.hide_node()
    subprocess.run(["sh", "-ec", _SET_UP], check=True)
    HOME.mkdir()
    install_release(check_out(RELEASES[version], HOME / "source"), HOME / "release")
    clock = ShiftedClock(HOME)
    clock.shift(-_AGE_SECONDS)
    environment = {"PATH": _PATH, "HOME": str(HOME), **clock.environment}
    writer = os.spawnve(os.P_NOWAIT, sys.executable, _command("--prepared", version), environment)
    while (child := os.wait())[0] != writer:
        pass
    sys.exit(os.waitstatus_to_exitcode(child[1]))


def _write(version: str) -> None:
    tempfile.tempdir = str(HOME)
    backup, state = HOME / "backup", HOME / "state.tar"
    record = Scenario(version, HOME / "release").play(backup)
    with tarfile.open(state, "w") as archive:
        for name in ("state", "state-apps", "project", "site"):
            if (HOME / name).exists():
                archive.add(HOME / name, name, filter=_set_back)
    content = state.read_bytes() + json.dumps(record.state).encode()
    for path in (ROOT, sys.prefix):
        assert os.fsencode(path) not in content, f"the data contains the path {path}"

    snapshots.state_path(version).parent.mkdir(parents=True, exist_ok=True)
    snapshots.state_path(version).write_bytes(lzma.compress(state.read_bytes()))
    shutil.copyfile(backup, snapshots.backup_path(version))
    record.save(version)
    lines = (f"{version} {name} {line}\n" for name, line in record.outputs.items())
    sys.stdout.writelines(lines)


def _set_back(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Adjust the time of a file, which comes from the kernel's clock."""
    if member.mtime > time.time() + _AGE_SECONDS / 2:
        member.mtime = int(member.mtime - _AGE_SECONDS)
    return member


if __name__ == "__main__":
    main(sys.argv[1:])
