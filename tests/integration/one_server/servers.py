"""Servers that run the same supervisord.conf, one with supervisord and one with swarmd.

Each boot has new namespaces and an empty /run, except for the persistent files in /run/srv.
"""

import subprocess
import sys
import uuid
from pathlib import Path

import psutil
import pytest

from tests.support.debian import Shell
from tests.support.host import cgroups
from tests.support.nodes.cluster import wait

MAIL_ADDRESS = "10.0.2.25"
_NAMESPACES = ("--mount", "--net", "--uts", "--cgroup", "--pid")
_ENVIRONMENT = {
    "PATH": f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
    "SWARMD_STATE_DIR": "/run/srv/state",
}
_BOOT = f"""
    mount -t tmpfs -o mode=755 tmpfs /run
    mount -t tmpfs tmpfs /dev/shm
    umount --all --types cgroup,cgroup2
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    mkdir /run/etc /run/work /run/srv
    mount --bind "$0/files" /run/srv
    mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work overlay /etc
    rm -rf /etc/resolv.conf /etc/locale.conf /etc/swarmd
    printf 'nameserver 127.0.0.1\\nsearch example.com\\n' >/etc/resolv.conf
    echo LANG=$LANG >/etc/locale.conf
    hostname $1
    ip link set lo up
    ip link add eth0 up type bridge
    ip address add $2/24 dev eth0
    ip route add default via 10.0.1.1
    dnsmasq --no-resolv --bind-interfaces -a 127.0.0.1 --host-record=mail.example.com,{MAIL_ADDRESS}
    readlink /proc/self/ns/* >/run/namespaces
    echo ready
    cat
    exit
"""


class Server(Shell):
    """A host without a process manager."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.files = directory / "files"
        self.files.mkdir()
        self.files.chmod(0o1777)

    def power_on(self, name: str, address: str) -> None:
        self._cgroup = cgroups.create(f"server-{uuid.uuid4()}")
        if not self._cgroup:  # Two nodes with the same path would share their tasks' cgroups.
            pytest.skip("requires cgroup v2")
        unshare = ("unshare", *_NAMESPACES, "--mount-proc", "--kill-child")
        boot = ("bash", "-ec", _BOOT, self._directory, name, address)
        self._unshare = subprocess.Popen(
            cgroups.wrap(self._cgroup, [*unshare, *boot]),
            env=_ENVIRONMENT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._unshare.stdout.readline() == b"ready\n"
        (self._init,) = psutil.Process(self._unshare.pid).children()

    def power_off(self) -> None:
        self._unshare.communicate()  # When PID 1 exits, the kernel kills all other processes.
        cgroups.remove(self._cgroup)

    def run(self, script: str) -> tuple[int, str]:
        enter = ("nsenter", f"--target={self._init.pid}", *_NAMESPACES)
        command = [*enter, "bash", "-ec", f"cd /run/srv; ulimit -Sn 1024; {script}"]
        result = subprocess.run(
            cgroups.wrap(self._cgroup, command),
            env=_ENVIRONMENT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )
        return result.returncode, result.stdout.strip()


class Supervisord(Server):
    def start(self) -> None:
        self.check("supervisord -c /run/srv/supervisord.conf")

    def apply(self) -> None:
        self.check("supervisorctl update")

    def control(self, action: str, *programs: str) -> None:
        self.check(f"supervisorctl {action} {' '.join(programs)}")

    def settle(self) -> None:
        """Wait until supervisord has handled all exits, which a restart outlasts."""
        self.control("restart", "sentinel")
        wait(lambda: "STARTING" not in self.run("supervisorctl status")[1])


class Swarmd(Server):
    def start(self) -> None:
        self.check("swarmd start")

    def apply(self) -> None:
        self.check("""
            [ -e shop.yml ] || swarmctl stack from-supervisor supervisord.conf >shop.yml
            swarmctl stack deploy -c shop.yml shop
        """)

    def control(self, action: str, *programs: str) -> None:
        self.check(f"swarmctl service {action} {' '.join(f'shop_{name}' for name in programs)}")

    def settle(self) -> None:
        self.control("restart", "sentinel")
