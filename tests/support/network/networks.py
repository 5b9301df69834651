"""Simulate hosts as network namespaces on a switch that is isolated from the real network.

with lan() as net:
    first, second = net.host(), net.host()    # first.address, first.enter("ip", "addr")
    with net.partition(second): ...           # silently drops its packets
"""

import contextlib
import itertools
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from swarmd import api
from swarmd.api import times
from tests.support.network.slow_link import lossy_link
from tests.support.nodes.cluster import RealNode, wait

_PORT = 4242
_TOOLS = ("ip", "bridge", "nsenter")
_FORWARDING, _DISABLED = "3", "0"
_serial = itertools.count()


@dataclass(frozen=True)
class Host:
    """A network namespace with an address and a switch port."""

    name: str
    address: str
    port: str

    def enter(self, *command: str) -> list[str]:
        """Wrap a command so that it runs in this host's network namespace."""
        return ["nsenter", f"--net=/run/netns/{self.name}", "--", *command]


class Lan:
    """A virtual switch and its hosts."""

    def __init__(self) -> None:
        self._prefix = f"swd{os.getpid()}x{next(_serial)}"
        self._switch = f"{self._prefix}s"
        self._names: list[str] = []
        self._namespace(self._switch)
        _run(*self._in_switch("ip", "link", "add", "name", "lan", "type", "bridge"))
        _run(*self._in_switch("ip", "link", "set", "lan", "up"))

    def host(self, namespace: str = "") -> Host:
        """Add a host. If `namespace` is a PID, use that process's network namespace."""
        number = len(self._names)
        name = f"{self._prefix}h{number}"
        if namespace:
            _run("ip", "netns", "attach", name, namespace)
            self._names.append(name)
        else:
            self._namespace(name)
        host = Host(name, f"10.0.0.{number}", f"p{number}")
        switch = ("netns", self._switch)
        _run("ip", "-n", name, "link", "add", "lan0", "type", "veth", "peer", host.port, *switch)
        _run("ip", "-n", name, "addr", "add", f"{host.address}/24", "dev", "lan0")
        for link in ("lo", "lan0"):
            _run("ip", "-n", name, "link", "set", link, "up")
        self._attach(host.port, "lan")
        return host

    @contextlib.contextmanager
    def partition(self, host: Host) -> Iterator[None]:
        """Silently drop all packets to and from the host until the block exits."""
        self._set_port_state(host, _DISABLED)
        try:
            yield
        finally:
            self.heal(host)

    def heal(self, host: Host) -> None:
        """End a partition early."""
        self._set_port_state(host, _FORWARDING)

    @contextlib.contextmanager
    def slow(self, host: Host, seconds: float, loss: float) -> Iterator[None]:
        """Delay the host's outgoing packets by `seconds` and drop them with probability `loss`."""
        near, far, link_bridge = (f"{host.port}{end}" for end in ("n", "f", "b"))
        _run(*self._in_switch("ip", "link", "add", "name", link_bridge, "type", "bridge"))
        _run(*self._in_switch("ip", "link", "set", link_bridge, "up"))
        with lossy_link(self._switch, near, far, seconds, loss):
            for port, bridge in ((near, link_bridge), (far, "lan"), (host.port, link_bridge)):
                self._attach(port, bridge)
            try:
                yield
            finally:
                self._attach(host.port, "lan")
        _run(*self._in_switch("ip", "link", "del", link_bridge))

    def close(self) -> None:
        for name in self._names:
            subprocess.run(["ip", "netns", "delete", name], check=False)

    def _set_port_state(self, host: Host, state: str) -> None:
        _run(*self._in_switch("bridge", "link", "set", "dev", host.port, "state", state))

    def _attach(self, port: str, bridge: str) -> None:
        _run(*self._in_switch("ip", "link", "set", port, "master", bridge, "up"))

    def _in_switch(self, *command: str) -> list[str]:
        return ["ip", "netns", "exec", self._switch, *command]

    def _namespace(self, name: str) -> None:
        _run("ip", "netns", "add", name)
        self._names.append(name)


class NetNode(RealNode):
    """A real node that listens on all addresses of a simulated host."""

    def __init__(self, host: Host, *options: str) -> None:
        super().__init__(f"--hostname={host.name}", *options)
        self.host = host
        self.remote = f"0.0.0.0:{_PORT}"
        self.address = f"{host.address}:{_PORT}"

    def argv(self, command: str = "run", *options: str) -> list[str]:
        return self.host.enter(*super().argv(command, *options))

    @property
    def id(self) -> str:
        return str(self.report["node_id"])

    def join(self, address: str, token: str) -> None:
        """Join a cluster and wait until the node is ready."""
        self.environment |= {"SWARMD_JOIN_ADDR": address, "SWARMD_JOIN_TOKEN": token}
        self.run()

    # Manager operations.

    @property
    def cluster(self) -> api.Cluster:
        return self.call("ListClusters", api.ListClustersRequest()).clusters[0]

    @property
    def worker_token(self) -> str:
        return str(self.cluster.root_ca.join_tokens.worker)

    def set_heartbeat_period(self, seconds: float) -> None:
        """Set the heartbeat period. A node is marked down after three missed heartbeats."""
        period = times.duration(seconds)
        self.update_spec(
            "cluster",
            self.cluster.id,
            lambda spec: spec.dispatcher.heartbeat_period.CopyFrom(period),
        )

    def node(self, node_id: str) -> api.Node:
        node: api.Node = self.call("GetNode", api.GetNodeRequest(node_id=node_id)).node
        return node

    def wait_state(self, node_id: str, state: int, seconds: float = 30) -> float:
        name = api.NodeStatus.State.Name(state)
        return wait(lambda: self.node(node_id).status.state == state, name, seconds)

    def tasks_by_node(self, service_id: str) -> dict[str, list[str]]:
        """Map node ID to the IDs of tasks whose current and desired states are RUNNING."""
        task_ids: dict[str, list[str]] = {}
        running = api.TaskState.RUNNING
        for task in self.tasks(service_id):
            if task.status.state == task.desired_state == running:
                task_ids.setdefault(task.node_id, []).append(task.id)
        return task_ids

    def task_counts(self, service_id: str) -> dict[str, int]:
        return {node_id: len(tasks) for node_id, tasks in self.tasks_by_node(service_id).items()}


@contextlib.contextmanager
def lan() -> Iterator[Lan]:
    """Create a switch for the block. Skip the test if network namespaces are unavailable."""
    if os.getuid() != 0:
        pytest.skip("network namespaces need root")
    if missing := [tool for tool in _TOOLS if shutil.which(tool) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    try:
        net = Lan()
    except subprocess.CalledProcessError as error:
        pytest.skip(f"no network namespaces here: {error.stderr.strip()}")
    try:
        yield net
    finally:
        net.close()


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, text=True, timeout=20)
