"""Give each process that runs tests its own network, mounts, IPC objects and cgroup.

Tests in different workers then share no port, firewall rule or mount, and cannot reach the real
network. This requires root. A user namespace is no substitute, because it hides who owns a file.
"""

import os
import re
import secrets
import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

from swarmd.system import namespaces
from tests.support import cgroups
from tests.support.namespaces import CLONE_NEWNET
from tests.support.paths import ROOT

_SUITES_WITH_DOWNLOADS: Final = (ROOT / "tests/packages", ROOT / "tests/vm")
# A node advertises the source address of its default route.
_NETWORK: Final = (
    "link set lo up",
    "link add eth0 type veth peer name unplugged",
    "link set unplugged up",
    "link set eth0 up",
    "address add 198.18.0.2/24 dev eth0",
    "route add default via 198.18.0.1",
)


class Isolation:
    """The plugin."""

    def __init__(self) -> None:
        self._cgroup: Path | None = None

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        paths = {item.path for item in session.items}
        if any(path.is_relative_to(suite) for path in paths for suite in _SUITES_WITH_DOWNLOADS):
            return
        self._cgroup = cgroups.create(f"pytest-{secrets.token_hex(4)}")
        if self._cgroup:
            cgroups.join(self._cgroup)
        if shutil.which("ip"):
            _enter_namespaces()

    def pytest_unconfigure(self) -> None:
        if self._cgroup:
            cgroups.dissolve(self._cgroup)

    def cpu_seconds(self) -> float:
        """Return the CPU time of this worker. Without a cgroup, it excludes detached processes."""
        return cgroups.cpu_seconds(self._cgroup) if self._cgroup else sum(os.times()[:4])


def _enter_namespaces() -> None:
    try:
        namespaces.create(CLONE_NEWNET | namespaces.MOUNT | namespaces.IPC)
    except PermissionError:
        return
    # Lookups fail at once instead of timing out.
    routes = [f"route replace unreachable {address}" for address in _name_servers()]
    subprocess.run(
        ["ip", "-batch", "-"], input="\n".join([*_NETWORK, *routes]).encode(), check=True
    )
    Path("/run/netns").mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run/netns"], check=True)


def _name_servers() -> list[str]:
    path = Path("/etc/resolv.conf")
    return re.findall(r"(?m)^nameserver\s+(\d+\.[\d.]+)", path.read_text()) if path.exists() else []
