"""Run a cluster of real managers and check its consistency under load.

with manager_cluster(3) as managers:
    with managers.load() as load:              # runs clients against every manager
        os.kill(managers.leader.worker_pid("manager"), signal.SIGKILL)
        load.wait_written()                    # waits for new writes to be acknowledged
    load.check()                               # fails on lost or reordered writes
"""

import contextlib
import os
import signal
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import grpc

from swarmd import api
from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.api.protos import etcd_pb2_grpc
from swarmd.security import unlock_key
from swarmd.store.etcd.keys import LEADER
from tests.fakes.running_node import freeze, is_alive
from tests.support.consistency.load import Load
from tests.support.consistency.registers import Registers
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.etcd import skip_reason

__all__ = ["Load", "Managers", "manager_cluster", "skip_reason"]
_CALL_SECONDS: Final = 30.0


class Managers:
    """A cluster in which every node is a manager."""

    def __init__(self, nodes: Sequence[RealNode]) -> None:
        self.nodes = list(nodes)
        self.service = ""
        """The ID of a service whose tasks must survive every test."""

    def form(self) -> None:
        """Start the first manager and join the others concurrently.

        The first manager starts directly on etcd. Store migration has separate tests.
        """
        first, *others = self.nodes
        first.environment["SWARMD_STORE"] = "etcd"
        first.run()
        for node in others:
            node.environment |= join_environment(first)
        self.wait_healthy()

    @property
    def leader_id(self) -> str:
        """The ID of the node that holds the election key, or an empty string."""
        return self.leader_at(self.nodes)

    def leader_at(self, nodes: Sequence[RealNode]) -> str:
        """Return the leader ID reported by the first of these nodes that responds."""
        for node in nodes:
            with contextlib.suppress(grpc.RpcError):
                return read_leader_id(node)
        return ""

    def others(self, excluded: RealNode) -> list[RealNode]:
        return [node for node in self.nodes if node is not excluded]

    @property
    def leader(self) -> RealNode:
        """The leader. Blocks until one is elected."""
        leaders: list[RealNode] = []

        def has_leader() -> bool:
            leader = self.leader_id
            leaders[:] = [node for node in self.nodes if node_id(node) == leader]
            return bool(leader and leaders)

        wait(has_leader, "a leader")
        return leaders[0]

    @property
    def followers(self) -> list[RealNode]:
        return self.others(self.leader)

    def wait_raft_transfer(self) -> None:
        """Wait until the leading manager has passed Raft leadership to another member."""
        wait(lambda: not is_raft_leader(self.leader), "the Raft leadership transfer")

    def wait_raft_follower(self) -> RealNode:
        """Return a manager that leads neither the managers nor Raft.

        A fault on the Raft leader causes an election, which can outlast the leader's lease.
        """
        self.wait_raft_transfer()
        return next(node for node in self.followers if not is_raft_leader(node))

    def wait_replaced(self, leader: RealNode) -> None:
        """Wait until the other managers have elected a new leader."""
        others = self.others(leader)
        wait(lambda: self.leader_at(others) not in {"", node_id(leader)}, "another leader")

    def wait_healthy(self) -> None:
        """Wait until every manager is a ready, reachable voter and one is the leader."""
        for node in self.nodes:
            if not node.report:
                node.spawn()
        wait(lambda: all(node.is_ready() for node in self.nodes), "every node ready", 120)
        wait(self._is_healthy, "a healthy quorum", 120)

    def _is_healthy(self) -> bool:
        reachable, ready = api.RaftMemberStatus.Reachability.REACHABLE, api.NodeStatus.State.READY
        try:
            nodes = self.nodes[-1].call("ListNodes", api.ListNodesRequest()).nodes
        except (grpc.RpcError, OSError):
            return False
        managers = [node for node in nodes if node.HasField("manager_status")]
        return (
            len(managers) == len(self.nodes)
            and all(node.manager_status.reachability == reachable for node in managers)
            and all(node.status.state == ready for node in managers)
            and sum(node.manager_status.leader for node in managers) == 1
            and all(self._is_voter(node) for node in self.nodes)
        )

    def _is_voter(self, node: RealNode) -> bool:
        with contextlib.suppress(grpc.RpcError), _etcd_channel(node) as channel:
            stub = etcd_pb2_grpc.MaintenanceStub(channel)
            return not stub.Status(etcd.StatusRequest(), timeout=2).isLearner
        return False

    @contextlib.contextmanager
    def load(
        self,
        clients: int = 3,
        nodes: Sequence[RealNode] = (),
        timeout: float = _CALL_SECONDS,
        registers: Registers | None = None,
    ) -> Iterator[Load]:
        """Run clients that create, read, update and remove objects through available managers.

        A call that takes longer than `timeout` seconds fails the test.
        """
        load = Load(nodes or self.nodes, clients, timeout, registers)
        load.start()
        try:
            load.wait_written()
            yield load
        finally:
            load.stop()


def manager_token(node: RealNode) -> str:
    cluster = node.call("ListClusters", api.ListClustersRequest()).clusters[0]
    return str(cluster.root_ca.join_tokens.manager)


def join_environment(manager: RealNode) -> dict[str, str]:
    """Return the environment that makes a node join this manager's cluster as a manager."""
    return {"SWARMD_JOIN_ADDR": node_address(manager), "SWARMD_JOIN_TOKEN": manager_token(manager)}


def is_reachable(manager: RealNode, node: str) -> bool:
    """Return whether `manager` reports `node` as a reachable manager."""
    reachable = api.RaftMemberStatus.Reachability.REACHABLE
    with contextlib.suppress(grpc.RpcError, OSError):  # there is no quorum at the moment
        return get_node(manager, node).manager_status.reachability == reachable
    return False


def is_plain_worker(node: RealNode) -> bool:
    """Return whether the node is a ready worker with only an agent and no etcd data."""
    processes = {process["name"] for process in node.report.get("processes", ()) if process["pid"]}
    has_store = (node.state_dir / "etcd").exists()
    return (
        node.is_ready()
        and node.report["role"] == "worker"
        and processes == {"agent"}
        and not has_store
    )


def wait_quorum_error(node: RealNode) -> str:
    """Wait until calls fail for lack of quorum and return the error message."""
    errors: list[str] = []

    def reports_no_quorum() -> bool:
        try:
            get_node(node, node_id(node))
        except FileNotFoundError:  # an unlocked manager binds its socket again
            return False
        except grpc.RpcError as error:
            errors.append(str(error.details()))  # type: ignore[attr-defined]
        return bool(errors) and "there is no quorum" in errors[-1]

    wait(reports_no_quorum, "a quorum error", 120)
    return errors[-1]


def remove_config(node: RealNode, config_id: str) -> None:
    """Remove a config. On a busy host, the leader can lose its lease during the call."""

    def is_removed() -> bool:
        try:
            node.call("RemoveConfig", api.RemoveConfigRequest(config_id=config_id))
        except grpc.RpcError as error:
            code = error.code()  # type: ignore[attr-defined]
            if code not in {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.NOT_FOUND}:
                raise
            return code is grpc.StatusCode.NOT_FOUND
        return True

    wait(is_removed, "removal of a config")


def get_node(manager: RealNode, node: str) -> api.Node:
    """Fetch a node from the manager by ID."""
    return manager.call("GetNode", api.GetNodeRequest(node_id=node)).node


def node_address(node: RealNode) -> str:
    return str(getattr(node, "address", node.remote))


def node_id(node: RealNode) -> str:
    return str(node.report.get("node_id", ""))


@contextlib.contextmanager
def _etcd_channel(node: RealNode) -> Iterator[Any]:
    with grpc.insecure_channel(f"unix:{node.state_dir}/etcd/client:0") as channel:
        yield channel


def read_leader_id(node: RealNode) -> str:
    """Read the leader ID through the node's etcd. Raise grpc.RpcError without a quorum."""
    with _etcd_channel(node) as channel:
        request = etcd.RangeRequest(key=LEADER)
        kvs = etcd_pb2_grpc.KVStub(channel).Range(request, timeout=2).kvs
        return kvs[0].value.decode() if kvs else ""


def etcd_pid(node: RealNode) -> int:
    """Return the PID of the etcd server, or 0 if it is not running."""
    worker = node.worker_pid("etcd")
    with contextlib.suppress(OSError):
        children = Path(f"/proc/{worker}/task/{worker}/children").read_text()
        return next(map(int, children.split()), 0)
    return 0


def is_raft_leader(node: RealNode) -> bool:
    with _etcd_channel(node) as channel:
        status = etcd_pb2_grpc.MaintenanceStub(channel).Status(etcd.StatusRequest(), timeout=5)
        return bool(status.leader == status.header.member_id)


def host_pids(node: RealNode) -> list[int]:
    """Return the PIDs of swarmd's processes, parent first, excluding tasks."""
    children = [node.worker_pid(name) for name in ("manager", "agent", "etcd")]
    return [pid for pid in (node.pid, *children, etcd_pid(node)) if pid and is_alive(pid)]


def signal_all(pids: Sequence[int], number: signal.Signals) -> None:
    """Signal the processes. For SIGKILL, also wait until they have exited."""
    if number == signal.SIGKILL:
        signal_all(pids, signal.SIGSTOP)  # so that none reacts to the death of another
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
    if number == signal.SIGKILL:
        wait(lambda: not any(map(is_alive, pids)), "the killed processes to exit")


@contextlib.contextmanager
def suspend(pids: Sequence[int]) -> Iterator[None]:
    """Suspend the processes with SIGSTOP until the block exits."""
    try:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                freeze(pid)
        yield
    finally:
        signal_all(pids, signal.SIGCONT)


@contextlib.contextmanager
def manager_cluster(
    size: int, make: Callable[[int], RealNode] = lambda _: RealNode()
) -> Iterator[Managers]:
    """Run a cluster of `size` managers until the block exits."""
    with contextlib.ExitStack() as stack:
        managers = Managers([stack.enter_context(make(number)) for number in range(size)])
        managers.form()
        yield managers


WRONG_KEY = unlock_key.encode(b"x" * 32)
