"""The stable path to a service's release on a real node, with a real nginx."""

import contextlib
import http.client
import os
import re
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.support.faults.disks import tmpfs_mounts
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT

FAST = ("--update-monitor=100ms", "--rollback-monitor=100ms", "--restart-delay=100ms")
HEALTH = ("--health-cmd=test -e healthy", "--health-interval=100ms", "--health-retries=3")
GUIDE = (ROOT / "docs/features/sockets.md").read_text()
needs_root = pytest.mark.skipif(os.getuid() != 0, reason="requires root")


class Site:
    """An application directory, and the node to which it is deployed as `web`."""

    def __init__(self, node: RealNode) -> None:
        self.node = node
        self.dirs = ArtifactDirs(StateDir(node.state_dir))
        self.link = self.dirs.current / "web"

    def artifact(self, version: str, *, is_healthy: bool = True) -> str:
        directory = self.node.root / version / "app"
        (directory / "static").mkdir(parents=True, exist_ok=True)
        (directory / "static/version").write_text(version)
        (directory / ("healthy" if is_healthy else "broken")).touch()
        return f"--artifact={directory}"

    def service(self, command: str, *args: str, status: int = 0) -> str:
        timeout = () if command == "rm" or "--detach" in args else ("--timeout=120",)
        result = self.node.ctl("service", command, *timeout, *args)
        assert status == result.returncode, result.stdout + result.stderr
        return result.stdout.partition("\n")[0]

    def version(self) -> str:
        try:
            return (self.link / "static/version").read_text()
        except FileNotFoundError:
            return "missing"

    def wait_version(self, version: str) -> None:
        wait(lambda: self.version() == version, f"the link to show {version}")


@pytest.fixture
def site() -> Iterator[Site]:
    with RealNode() as node:
        node.root.chmod(0o711)
        node.run()
        yield Site(node)


@contextlib.contextmanager
def changes_of(read) -> Iterator[list[str]]:
    """Read a value continuously, and yield the list of its changes."""
    values, done = [read()], threading.Event()

    def poll() -> None:
        while not done.wait(0.002):
            if (value := read()) != values[-1]:
                values.append(value)

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield values
    finally:
        done.set()
        thread.join()


@contextlib.contextmanager
def nginx(site: Site, group: str) -> Iterator:
    """Run nginx with the manual's configuration, and yield a function that requests a path."""
    if not shutil.which("nginx"):
        pytest.skip("not installed: nginx")
    location = re.findall(r"```nginx\n(.*?)```", GUIDE, re.DOTALL)[-1]
    location = location.replace("/var/lib/swarmd-apps/current/shop_web", str(site.link))
    port, config = free_port(), site.node.root / "nginx.conf"
    config.write_text(
        f"daemon off; user www-data {group}; pid {config}.pid; events {{}}"
        f" http {{ access_log off; server {{ listen 127.0.0.1:{port}; {location} }} }}"
    )

    def get(path: str = "/static/version") -> str:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            try:
                connection.request("GET", path)
                response = connection.getresponse()
            except OSError as error:
                return type(error).__name__
            return response.read().decode() if response.status == 200 else str(response.status)

    with subprocess.Popen(["nginx", "-e", "stderr", "-c", str(config)]) as process:
        try:
            wait(lambda: get() != "ConnectionRefusedError", "nginx")
            yield get
        finally:
            process.terminate()


@needs_root
def test_nginx_serves_only_releases_that_work_without_a_gap(site):
    node, flags = site.node, (*FAST, *HEALTH, "--user=4242:4242", site.artifact("one"))
    service = site.service("create", "--name=web", *flags, "host", "sleep", "10000")
    site.wait_version("one")
    with nginx(site, "www-data") as get:
        assert "403" == get()
    flags = ("--user=4242:nogroup", "--artifact-setup=ln -s /etc/passwd static/link")
    before = site.link.readlink()
    site.service("update", *flags, "web")
    wait(lambda: site.link.readlink() != before, "the release of the other group")

    with nginx(site, "nogroup") as get, changes_of(get) as responses:
        assert ("403", "404") == (get("/static/link"), get("/static/../healthy"))
        site.service("update", site.artifact("unhealthy", is_healthy=False), "web", status=1)
        site.service("update", site.artifact("two"), "web")
        wait(lambda: responses[-1] == "two", "the second release")
        site.service("update", site.artifact("rejected"), "--artifact-setup=false", "web", status=1)
        site.service("rollback", "web")

        running = node.settled(service)
        os.kill(*running.values(), signal.SIGKILL)
        node.wait_running(service, 1, exclude=running)
        os.kill(agent := node.worker_pid("agent"), signal.SIGKILL)
        node.wait_ready(without=agent)
        site.service("rollback", "--to=2", "web")
        wait(lambda: responses[-1] == "one", "the rollback")
    assert ["one", "two", "one"] == responses

    with changes_of(site.version) as versions:
        node.kill_all()
        node.run()
        node.settled(service)
    assert ["one"] == versions
    site.service("stop", "web")
    site.wait_version("missing")
    site.service("start", "web")
    site.wait_version("one")
    site.service("rm", "web")
    wait(lambda: not site.link.is_symlink(), "the removal of the link")
    wait(lambda: not any(site.dirs.releases.iterdir()), "the deletion of the releases")


@needs_root
def test_setup_command_can_publish_only_the_static_files(site):
    setup = "--artifact-setup=" + re.findall("chmod -R o=.*", GUIDE)[0]
    flags = ("--user=nobody", setup, site.artifact("one"))
    site.service("create", "--name=web", *FAST, *flags, "host", "sleep", "10000")
    site.wait_version("one")
    with nginx(site, "www-data") as get:
        assert "one" == get()
    command = ["cat", site.link / "healthy"]
    assert subprocess.run(command, user=4242, group=4242, extra_groups=[], check=False).returncode


def test_job_publishes_a_site_only_if_it_succeeds(site):
    flags = ("--mode=global-job", "--restart-condition=none", site.artifact("one"))
    site.service("create", "--name=web", *flags, "host", "test", "-e", "healthy")
    site.wait_version("one")
    with changes_of(site.version) as versions:
        site.service("update", site.artifact("broken", is_healthy=False), "web", status=1)
        site.service("update", site.artifact("two"), "web")
        wait(lambda: versions[-1] == "two", "the second release")
        site.node.kill_all()
        site.node.run()
        # The job's link would be removed no later than this one.
        site.service("create", "--name=other", *FAST, site.artifact("one"), "host", "sleep", "999")
        wait((other := site.dirs.current / "other").is_symlink, "the other link")
        site.service("rm", "other")
        wait(lambda: not other.is_symlink(), "the removal of the other link")
    assert ["one", "two"] == versions
    site.service("rm", "web")
    wait(lambda: not site.link.is_symlink(), "the removal of the link")


def test_full_disk_delays_the_link_but_not_the_task(site):
    with tmpfs_mounts() as mount:
        disk = mount("nr_inodes=8")
        site.dirs.make()
        site.dirs.current.symlink_to(disk)
        flags = (*FAST, site.artifact("one"))
        site.service("create", "--name=web", *flags, "host", "sleep", "10000")
        wait(site.link.is_symlink, "the link")
        before = site.link.readlink()
        with contextlib.suppress(OSError):
            for number in range(8):
                Path(disk, f".{number}").touch()
        site.service("update", site.artifact("two"), "web")
        wait(lambda: "failed to update the link" in site.node.log, "the warning")
        assert before == site.link.readlink()
        (disk / ".0").unlink()
        wait(lambda: site.link.readlink() != before, "the new link")
