"""A cluster of swarmd and Docker nodes, set up with the documented commands."""

import contextlib
import re
from collections.abc import Iterator

from swarmd import api
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import Lan, NetNode
from tests.support.nodes.cluster import wait

READY, DOWN = api.NodeStatus.State.READY, api.NodeStatus.State.DOWN
HOST_SERVICES = {"web": 4, "watcher": 2}
"""The expected number of host processes per service while all nodes are up."""
CONTAINER_SERVICES = {"box": 4, "probe": 2}
_SCRIPT = (
    "cd ${CREDENTIALS_DIRECTORY:-/run/secrets}; echo read $(cat colour);"
    " cat ${CREDENTIALS_DIRECTORY:-}/tint; exec sleep 1000"
)


class MixedCluster:
    """A manager with both engines, a worker for host processes, and a Docker Engine worker."""

    def __init__(self, net: Lan, manager: NetNode, worker: NetNode, docker: DockerHost) -> None:
        self.net = net
        self.manager = manager
        self.worker = worker
        self.docker = docker
        self.engines = [docker]
        """All Docker Engines that run containers for this cluster."""

    def ctl(self, *args: str) -> str:
        result = self.manager.ctl(*args)
        assert 0 == result.returncode, result.stderr
        return result.stdout

    def form(self) -> None:
        """Start the manager and join both workers."""
        self.manager.start()
        self.manager.set_heartbeat_period(2.0)
        token, address = self.read_worker_token(), self.manager.address
        joined = self.worker.swarmd("start", f"--join-addr={address}", f"--join-token={token}")
        assert 0 == joined.returncode, joined.stderr
        advertise = f"--advertise-addr={self.docker.host.address}"
        self.docker.docker("swarm", "join", advertise, "--token", token, address)
        self.wait_ready()

    def read_worker_token(self) -> str:
        """Return the worker join token from the output of `cluster inspect`."""
        match = re.search(r"Worker *: (SWMTKN-1-\S+)", self.ctl("cluster", "inspect"))
        assert match is not None
        return match[1]

    def create_services(self) -> None:
        for kind in ("secret", "config"):
            name = {"secret": "colour", "config": "tint"}[kind]
            self._create_payload(kind, name, f"{kind}-{name}")
        for name, image in (("web", "host"), ("box", "busybox")):
            self.create(name, image, "--replicas=4", "--secret=colour", "--config=tint")
        for name, image in (("watcher", "host"), ("probe", "busybox")):
            self.create(name, image, "--mode=global", script="exec sleep 1000")
        self.wait_converged()

    def create(self, name: str, image: str, *options: str, script: str = _SCRIPT) -> None:
        command = ("--command=sh", f"--args=-c,{script}")
        fast_options = ("--restart-delay=1s", "--stop-grace-period=1s", "--detach")
        self.ctl(
            "service",
            "create",
            f"--name={name}",
            f"--image={image}",
            *command,
            *fast_options,
            *options,
        )

    def _create_payload(self, kind: str, name: str, text: str) -> None:
        file = self.manager.root / name
        file.write_text(f"{text}\n")
        self.ctl(kind, "create", name, f"--file={file}")

    # Cluster state.

    @property
    def nodes(self) -> tuple[str, str, str]:
        return self.manager.id, self.worker.id, self.docker.node_id

    def wait_ready(self) -> None:
        for node_id in self.nodes:
            self.manager.wait_state(node_id, READY, 90)

    def running(self) -> dict[str, str]:
        """Map task ID to node ID for tasks whose current and desired states are RUNNING."""
        state = api.TaskState.RUNNING
        return {
            task.id: task.node_id
            for task in self.manager.tasks()
            if task.status.state == task.desired_state == state
        }

    def processes(self) -> set[str]:
        """Return the IDs of tasks that have a live process or container on any node."""
        task_ids = {*self.manager.task_processes().values(), *self.worker.task_processes().values()}
        return task_ids.union(*(engine.task_ids() for engine in self.engines))

    def is_converged(self) -> bool:
        """Return whether exactly the desired tasks are running."""
        counts: dict[str, int] = {}
        running = self.running()
        for task in self.manager.tasks():
            if task.id in running:
                name = task.service_annotations.name
                counts[name] = counts.get(name, 0) + 1
        return counts == HOST_SERVICES | CONTAINER_SERVICES and running.keys() == self.processes()

    def wait_converged(self) -> dict[str, str]:
        """Wait for the cluster to converge and return its running tasks."""
        self.wait_ready()
        wait(self.is_converged, "convergence", 180)
        return self.running()


@contextlib.contextmanager
def mixed_cluster(net: Lan) -> Iterator[MixedCluster]:
    """Run the cluster and its services. Skip the test if Docker Engine cannot run."""
    with docker_host(net) as manager_engine, docker_host(net) as docker:
        engine_options = ("--engine-addr=supervisor://", f"--engine-addr={manager_engine.address}")
        with (
            NetNode(manager_engine.host, *engine_options) as manager,
            NetNode(net.host(), "--engine-addr=supervisor://") as worker,
        ):
            cluster = MixedCluster(net, manager, worker, docker)
            cluster.engines.append(manager_engine)
            cluster.form()
            cluster.create_services()
            yield cluster
