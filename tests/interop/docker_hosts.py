"""Docker Engines on hosts of their own: as members of a swarm, or beside a node of ours."""

import contextlib
import functools
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from docker import APIClient

from tests.support.docker_engine import Dockerd, busybox_tar, skip_reason
from tests.support.networks import Host, Lan, NetNode

SWARM_PORT = 2377


class DockerHost(Dockerd):
    """A Docker Engine with the image busybox.

    What tests ask again and again is asked by its API: to start `docker` each time takes longer.
    """

    def __init__(self, root: Path, net: Lan) -> None:
        # Docker's own words: live-restore and swarm mode do not go together.
        super().__init__(root, live_restore=False)
        self.host: Host = net.host(str(self._holder.pid))

    def docker(self, *words: str, check: bool = True, stdin: str = "") -> str:
        """What a docker command prints; it has to end well, unless `check` is off."""
        done = subprocess.run(
            ["docker", f"--host={self.address}", *words],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert not check or done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    @property
    def node_id(self) -> str:
        """Empty where it is of no swarm."""
        return self.docker("info", "--format", "{{.Swarm.NodeID}}").strip()

    @functools.cached_property
    def api(self) -> APIClient:
        return self.client()

    def task_ids(self) -> set[str]:
        """Of all tasks whose containers run."""
        marked = self.api.containers(filters={"label": "com.docker.swarm.task"})
        return {one["Labels"]["com.docker.swarm.task.id"] for one in marked}

    def containers(self, service: str) -> set[str]:
        """The ids, as short as Docker shows them, of those that run for that service."""
        found = self.api.containers(filters={"name": f"^{service}\\."})
        return {one["Id"][:12] for one in found}

    # As a manager.

    @property
    def manager_address(self) -> str:
        return f"{self.host.address}:{SWARM_PORT}"

    def token(self, role: str = "worker") -> str:
        return self.docker("swarm", "join-token", "-q", role).strip()

    def node_state(self, node_id: str) -> str:
        """Ready, Down …; empty for a node that it does not know."""
        found = (one["Status"]["State"] for one in self.api.nodes() if one["ID"] == node_id)
        return next(found, "").capitalize()

    def running(self, service: str) -> int:
        """How many of its tasks run, and are meant to."""
        of = {"service": service, "desired-state": "running"}
        return sum(one["Status"]["State"] == "running" for one in self.api.tasks(filters=of))

    def logs(self, service: str) -> str:
        return self.docker("service", "logs", service)

    @property
    def log(self) -> str:
        return (self.root / "dockerd.log").read_text()


@contextlib.contextmanager
def docker_host(net: Lan) -> Iterator[DockerHost]:
    """One that runs until the block ends; skips the test where none can."""
    if reason := skip_reason():
        pytest.skip(reason)
    if shutil.which("docker") is None:
        pytest.skip("not installed: docker")
    root = Path(tempfile.mkdtemp(prefix="swdk"))
    made = DockerHost(root, net)
    try:
        made.start()
        with contextlib.closing(made.client()) as client:
            client.import_image_from_data(busybox_tar(), repository="busybox", tag="latest")
        yield made
    finally:
        if made.socket.exists():  # else its swarm goes on making containers while they are removed
            made.docker("swarm", "leave", "--force", check=False)
        if "api" in vars(made):
            made.api.close()
        made.close()
        shutil.rmtree(root, ignore_errors=True)


class DockerBackedNode(NetNode):
    """A node of ours beside its Docker Engine, on one host."""

    def __init__(self, engine: DockerHost) -> None:
        super().__init__(
            engine.host,
            "--engine-addr=supervisor://",
            f"--engine-addr={engine.address}",
        )
        self.environment["SWARMD_NETWORKS"] = "auto"
        self.engine = engine

    def container(self, service: str) -> str:
        found = self.engine.docker("ps", "-q", "--filter", f"name=^{service}\\.").split()
        return found[0] if found else ""

    def http_get(self, service: str, address: str) -> str:
        """What that address answers to a container of the service."""
        words = f"printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 3 {address} 80"
        return self.engine.docker("exec", self.container(service), "sh", "-c", words, check=False)

    def sh(self, *command: str) -> str:
        """What a command says that runs on its host."""
        entered = self.host.enter(*command)
        done = subprocess.run(entered, capture_output=True, text=True, timeout=20, check=False)
        return done.stdout + done.stderr
