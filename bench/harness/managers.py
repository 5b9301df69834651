"""Run a quorum of real managers on this host, each with its own state directory."""

import contextlib
import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Protocol

import grpc
import psutil

from bench.harness.daemon import Daemon, daemon, wait
from bench.harness.writer import Connector
from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.rpc.channel import OPTIONS, fetch_server_certificate


class Managers(Protocol):
    """A quorum of swarmd or Docker managers, which are addressed by index."""

    name: str
    settle_seconds: float
    """The time that leadership needs to stabilize after a manager rejoins."""

    @property
    def connectors(self) -> Sequence[Connector]: ...

    def leader(self) -> int: ...

    def kill(self, index: int) -> None:
        """Kill all of a manager's processes that take part in the quorum."""

    def stop(self, index: int) -> None:
        """Begin a graceful shutdown without waiting for it."""

    def restart(self, index: int) -> None:
        """Restart a manager after it has exited, and wait until all managers are ready."""


class SwarmdManagers:
    """A quorum of swarmd managers."""

    settle_seconds = 4.0  # until the etcd leader and the swarm leader are on different nodes

    def __init__(self, nodes: Sequence[Daemon]) -> None:
        self.nodes = list(nodes)
        self.name = f"{len(nodes)} manager{'s' if len(nodes) > 1 else ''}"

    @property
    def connectors(self) -> Sequence[Connector]:
        return [_connector(node.socket) for node in self.nodes]

    def leader(self) -> int:
        return self.nodes.index(wait_for_leader(self.nodes))

    def kill(self, index: int) -> None:
        names = ("manager", "agent", "etcd")  # the etcd server exits with its wrapper
        node = self.nodes[index]
        for pid in (node.report()["pid"], *(node.child(name)["pid"] for name in names)):
            os.kill(pid, signal.SIGKILL)

    def kill_manager_process(self, index: int) -> None:
        """Kill only the manager process, which its parent then restarts."""
        os.kill(self.nodes[index].child("manager")["pid"], signal.SIGKILL)

    def stop(self, index: int) -> None:
        process = self.nodes[index].process
        assert process is not None
        process.terminate()

    def restart(self, index: int) -> None:
        process = self.nodes[index].process
        assert process is not None
        if process.poll() is not None or not self._is_ready(index):
            process.wait(60)
            self.nodes[index].start()
        wait(lambda: all(map(self._is_ready, range(len(self.nodes)))))

    def other_processes(self, leader: Daemon) -> dict[str, psutil.Process]:
        """Return the quorum's processes by name, except for the leader's manager process."""
        processes = {}
        for number, node in enumerate(self.nodes, 1):
            role = "leader" if node is leader else f"follower {number}"
            pids = {child["name"]: child["pid"] for child in node.report()["processes"]}
            if node is not leader:
                processes[f"{role}'s manager"] = psutil.Process(pids["manager"])
            if "etcd" in pids:
                processes[f"{role}'s etcd wrapper"] = psutil.Process(pids["etcd"])
                (etcd,) = processes[f"{role}'s etcd wrapper"].children()
                processes[f"{role}'s etcd"] = etcd
        return processes

    def _is_ready(self, index: int) -> bool:
        return bool(self.nodes[index].report().get("ready"))


@contextlib.contextmanager
def managers(count: int) -> Iterator[SwarmdManagers]:
    """Start a temporary quorum of `count` managers."""
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(daemon())]
        nodes[0].start()
        while len(nodes) < count:
            nodes.append(stack.enter_context(daemon(**manager_join_environment(nodes[0]))))
            nodes[-1].start()
        yield SwarmdManagers(nodes)


def manager_join_environment(first: Daemon) -> dict[str, str]:
    """Return the environment variables with which a node joins `first` as a manager."""
    with control(first.socket) as stub:
        cluster = stub.ListClusters(api.ListClustersRequest(), timeout=10).clusters[0]
    address = str(first.report()["remote_addr"])
    token = str(cluster.root_ca.join_tokens.manager)
    return {"SWARMD_JOIN_ADDR": address, "SWARMD_JOIN_TOKEN": token}


def wait_for_leader(candidates: Sequence[Daemon]) -> Daemon:
    """Wait until there is a leader, and return it."""

    def find_leader() -> Daemon | None:
        with contextlib.suppress(grpc.RpcError, OSError), control(candidates[0].socket) as stub:
            nodes = stub.ListNodes(api.ListNodesRequest(), timeout=10).nodes
            ids = [node.id for node in nodes if node.manager_status.leader]
            return next(
                (node for node in candidates if [node.report().get("node_id")] == ids), None
            )
        return None

    leader: Daemon = wait(find_leader)
    return leader


@contextlib.contextmanager
def control(path: Path) -> Iterator[Any]:
    """Yield a control API stub for the socket at `path`."""
    with socket.socket(socket.AF_UNIX) as raw_socket:
        raw_socket.settimeout(5)
        raw_socket.connect(str(path))
        credentials = grpc.ssl_channel_credentials(fetch_server_certificate(raw_socket))
    with grpc.secure_channel(f"unix:{path}", credentials, OPTIONS) as channel:
        yield ControlStub(channel)  # type: ignore[no-untyped-call]


def _connector(path: Path) -> Connector:
    @contextlib.contextmanager
    def connect() -> Iterator[Callable[[], object]]:
        with control(path) as stub:
            yield lambda: stub.CreateConfig(_config(), timeout=10)

    return connect


def _config() -> api.CreateConfigRequest:
    annotations = api.Annotations(name=config_name())
    return api.CreateConfigRequest(spec=api.ConfigSpec(annotations=annotations, data=b"x" * 100))


def config_name() -> str:
    """Return a unique config name."""
    return f"c{time.time_ns()}-{threading.get_ident()}"
