"""Docker Engines in network namespaces, used as swarm members or as a swarmd node's engine."""

import contextlib
import functools
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from docker import APIClient

from tests.support.network.networks import Host, Lan, NetNode
from tests.support.servers.docker_engine import Dockerd, busybox_tar, skip_reason

SWARM_PORT = 2377


class DockerHost(Dockerd):
    """A Docker Engine with the busybox image.

    Frequently polled queries use the API, which is faster than starting the Docker CLI.
    """

    def __init__(self, root: Path, net: Lan) -> None:
        # Docker does not support live restore in swarm mode.
        super().__init__(root, live_restore=False)
        self.host: Host = net.host(str(self._holder.pid))

    def docker(self, *args: str, check: bool = True, stdin: str = "") -> str:
        """Run the Docker CLI and return its output. If `check` is set, it must succeed."""
        result = subprocess.run(
            ["docker", f"--host={self.address}", *args],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert not check or result.returncode == 0, result.stderr
        return result.stdout + result.stderr

    @property
    def node_id(self) -> str:
        """The swarm node ID, or an empty string outside a swarm."""
        return self.docker("info", "--format", "{{.Swarm.NodeID}}").strip()

    @functools.cached_property
    def api(self) -> APIClient:
        return self.client()

    def task_ids(self) -> set[str]:
        """Return the IDs of tasks with a running container."""
        containers = self.api.containers(filters={"label": "com.docker.swarm.task"})
        return {container["Labels"]["com.docker.swarm.task.id"] for container in containers}

    def containers(self, service: str) -> set[str]:
        """Return the short IDs of the service's running containers."""
        containers = self.api.containers(filters={"name": f"^{service}\\."})
        return {container["Id"][:12] for container in containers}

    # Manager operations.

    @property
    def manager_address(self) -> str:
        return f"{self.host.address}:{SWARM_PORT}"

    def token(self, role: str = "worker") -> str:
        return self.docker("swarm", "join-token", "-q", role).strip()

    def node_state(self, node_id: str) -> str:
        """Return a state such as "Ready" or "Down", or an empty string for an unknown node."""
        states = (node["Status"]["State"] for node in self.api.nodes() if node["ID"] == node_id)
        return next(states, "").capitalize()

    def running(self, service: str) -> int:
        """Count the service's tasks whose current and desired states are running."""
        filters = {"service": service, "desired-state": "running"}
        return sum(task["Status"]["State"] == "running" for task in self.api.tasks(filters=filters))

    def logs(self, service: str) -> str:
        return self.docker("service", "logs", service)

    @property
    def log(self) -> str:
        return (self.root / "dockerd.log").read_text()


@contextlib.contextmanager
def docker_host(net: Lan, setup: str = "") -> Iterator[DockerHost]:
    """Run a Docker Engine until the block exits. Skip the test if it cannot run.

    `setup` is a script that runs in the host's namespaces first, with the engine's directory as $0.
    """
    if reason := skip_reason():
        pytest.skip(reason)
    if shutil.which("docker") is None:
        pytest.skip("not installed: docker")
    root = Path(tempfile.mkdtemp(prefix="swdk"))
    engine = DockerHost(root, net)
    try:
        engine.run_in_network("sh", "-ec", setup, str(root))
        engine.start()
        with contextlib.closing(engine.client()) as client:
            client.import_image_from_data(busybox_tar(), repository="busybox", tag="latest")
        yield engine
    finally:
        if engine.socket.exists():  # stop the swarm from replacing containers during cleanup
            engine.docker("swarm", "leave", "--force", check=False)
        if "api" in vars(engine):
            engine.api.close()
        engine.close()
        shutil.rmtree(root, ignore_errors=True)


class DockerBackedNode(NetNode):
    """A swarmd node that uses the Docker Engine on its host."""

    def __init__(self, engine: DockerHost) -> None:
        super().__init__(
            engine.host,
            "--engine-addr=supervisor://",
            f"--engine-addr={engine.address}",
        )
        self.environment["SWARMD_NETWORKS"] = "auto"
        self.engine = engine

    def container(self, service: str) -> str:
        container_ids = self.engine.docker("ps", "-q", "--filter", f"name=^{service}\\.").split()
        return container_ids[0] if container_ids else ""

    def http_get(self, service: str, address: str) -> str:
        """Send an HTTP request from one of the service's containers and return the response."""
        script = f"printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 3 {address} 80"
        return self.engine.docker("exec", self.container(service), "sh", "-c", script, check=False)

    def sh(self, *command: str) -> str:
        """Run a command on the node's host and return its output."""
        argv = self.host.enter(*command)
        result = subprocess.run(argv, capture_output=True, text=True, timeout=20, check=False)
        return result.stdout + result.stderr
