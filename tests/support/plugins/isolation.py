"""Separate each process that runs tests from the host's node, the user's home and other workers.

As root, it gets its own network, mounts, IPC objects and cgroup. Tests in different workers then
share no port, firewall rule or mount, and cannot reach the real network. A user namespace is no
substitute, because it hides who owns a file.
"""

import os
import re
import secrets
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

import pytest

from swarmd.system.sandbox import namespaces
from tests.support.host import cgroups, environment, mounts, python_processes
from tests.support.host.namespaces import CLONE_NEWNET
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
        self._home = Path(tempfile.mkdtemp(prefix="home"))
        environment.replace(self._home)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        if has_mounts := _create(namespaces.MOUNT):
            mounts.hide_node()
        else:
            python_processes.hide_node()
        paths = {item.path for item in session.items}
        if any(path.is_relative_to(suite) for path in paths for suite in _SUITES_WITH_DOWNLOADS):
            return
        self._cgroup = cgroups.create(f"pytest-{secrets.token_hex(4)}")
        if self._cgroup:
            cgroups.join(self._cgroup)
        if has_mounts:
            mounts.hide_home()
        if shutil.which("ip") and _create(CLONE_NEWNET | namespaces.IPC):
            _set_up_network()

    def pytest_unconfigure(self) -> None:
        shutil.rmtree(self._home, ignore_errors=True)
        if self._cgroup:
            cgroups.dissolve(self._cgroup)

    def cpu_seconds(self) -> float:
        """Return the CPU time of this worker. Without a cgroup, it excludes detached processes."""
        return cgroups.cpu_seconds(self._cgroup) if self._cgroup else sum(os.times()[:4])


def _create(kinds: int) -> bool:
    try:
        namespaces.create(kinds)
    except PermissionError:
        return False
    return True


def _set_up_network() -> None:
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
