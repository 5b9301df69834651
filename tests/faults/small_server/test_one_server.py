"""The one-server example in 512 MiB of memory and 2 GiB of disk."""

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd.system.processes.cgroup_files import members
from tests.support.faults import disks
from tests.support.host import cgroups
from tests.support.network import networks
from tests.support.network.http_traffic import traffic
from tests.support.nodes.cluster import wait
from tests.support.nodes.sandbox import ctl, visible_directory
from tests.support.paths import ROOT

pytestmark = [pytest.mark.faults, pytest.mark.timeout(1500)]

DEPLOYMENTS = 30
UPLOADED_MIB = 200  # An upload needs twice the space of a build.
FILLER = "head -c 1G /dev/zero >/tmp/a; head -c 1G /dev/zero >/var/tmp/a; echo full; sleep 1d"


@contextlib.contextmanager
def memory_cgroup(name: str, size: int) -> Iterator[Path]:
    """Yield a v1 cgroup. Tasks stay in it, whereas they would leave a v2 cgroup."""
    own = dict(line.split(":")[1:] for line in Path("/proc/self/cgroup").read_text().split())
    if "memory" not in own:
        pytest.skip("requires the memory controller of cgroup v1")
    (cgroup := Path(f"/sys/fs/cgroup/memory{own['memory']}", name)).mkdir()
    try:
        (cgroup / "memory.limit_in_bytes").write_text(str(size))
        (cgroup / "memory.swappiness").write_text("0")
        yield cgroup
    finally:
        cgroups.remove(cgroup)


class SmallNode(networks.NetNode):
    def __init__(self, host: networks.Host, disk: Path, memory: Path) -> None:
        super().__init__(host, "--networks=auto", "--engine-addr=supervisor://")
        self.state_dir, self.memory = disk / "state", memory
        self.environment["PATH"] = "/usr/sbin:/usr/bin:/sbin:/bin"

    def argv(self, command: str = "run", *options: str) -> list[str]:
        return cgroups.wrap(self.memory, super().argv(command, *options))

    def deploy(self, shop: Path, version: int) -> None:
        """Deploy new files. The client needs the server's memory too."""
        source = (ROOT / "docs/examples/one-server/app/shop.py").read_text()
        (shop / "app/shop.py").write_text(source.replace("VERSION = 1", f"VERSION = {version}"))
        args = ("stack", "deploy", "--rollback-on-failure", "-c", str(shop / "compose.yml"), "shop")
        command = cgroups.wrap(self.memory, [sys.executable, "-m", "swarmd.ctl", *args])
        subprocess.run(command, env=self.environment, timeout=300, check=True)


@pytest.fixture
def shop(tmp_path) -> Path:
    for program in ("flask", "gunicorn", "redis-server", "rq"):
        if not Path("/usr/bin", program).exists():
            pytest.skip(f"not installed: {program}")
    shop = shutil.copytree(ROOT / "docs/examples/one-server", tmp_path / "shop")
    (shop / "redis-password").write_text("password")
    (shop / "app/assets").write_bytes(os.urandom(UPLOADED_MIB << 20))
    return shop


def fill_temporary_directories(node: SmallNode) -> None:
    flags = ("--name=filler", "--replicas=2", "--sandbox", "--user=nobody")
    ctl(node, "service", "create", *flags, "host", "sh", "-c", FILLER)
    wait(lambda: ctl(node, "service", "logs", "filler").count("full") >= 2, "a full /tmp")


def test_deployments_beside_a_full_tmp_fail_no_request(shop):
    with (
        visible_directory() as directory,
        disks.loop_disk(directory, 2 << 30) as disk,
        memory_cgroup(directory.name, 512 << 20) as memory,
        networks.lan() as lan,
        SmallNode(lan.host(), disk, memory) as node,
    ):
        node.run()
        node.deploy(shop, 0)
        with traffic(lan.host(), [(f"{node.host.address}:8000", "/")]) as responses:
            fill_temporary_directories(node)
            for version in range(1, DEPLOYMENTS + 1):
                node.deploy(shop, version)
            ctl(node, "stack", "rollback", "shop")
        assert DEPLOYMENTS + 1 == len(responses), responses
        assert set(node.running().values()) <= set(members(memory))
        assert "oom_kill 0" in (memory / "memory.oom_control").read_text()
