"""Keep this node's routing view current, and publish it to the other processes as one file."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse, LocalRouting
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched
from swarmd.state import cache_files
from swarmd.state.state_dir import StateDir
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress import plan
from workers.agent.networks.ingress.readiness import ReadinessTracker
from workers.agent.networks.view import LocalTask, RoutingView, compute
from workers.common.reconcile import ReconcileLoop

_READINESS_POLL_SECONDS: Final = 0.03
_PAUSE_SECONDS: Final = 0.02  # combines a burst of changes into one view


class Routing:
    """The owner of the routing view. After a restart, it starts from the saved view."""

    def __init__(
        self,
        node_id: str,
        discovery: Discovery,
        state_dir: StateDir,
        host: NetworkHost,
        clock: Clock,
    ) -> None:
        self.records = discovery.records
        self._host = host
        self._file = host.file(state_dir.discovery, waits=False)
        self._ports_path = state_dir.volatile.dynamic_ports
        self._readiness = ReadinessTracker(host, clock)
        self._tasks: Callable[[], Iterable[LocalTask]] = tuple
        self._node: Callable[[], api.Node] = lambda: api.Node(id=node_id)
        self._inputs: object = None
        self._expected_ports: dict[str, set[int]] = {}
        self.loop = ReconcileLoop(
            "update the routing view", self._update, clock, pause_seconds=_PAUSE_SECONDS
        )
        saved = (
            cache_files.load(FollowResponse, self._file.path, self._file.load) or FollowResponse()
        )
        if saved.complete:
            discovery.apply([saved])
        self.view = Watched(compute(self.records.value, self._node(), ()))
        self.snapshot = Watched(saved)
        """The content of the file."""

    async def run(
        self, tasks: Callable[[], Iterable[LocalTask]], node: Callable[[], api.Node]
    ) -> None:
        """Run until cancelled. Wake `loop` whenever the result of an argument changes."""
        self._tasks, self._node = tasks, node
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_records())
            group.create_task(self._publish())
            await self.loop.run()

    def task_pids(self) -> list[tuple[api.Task, int]]:
        """Return each local task with its main PID, which is 0 until the task is running."""
        return [(task, status.container.pid) for task, status in self._tasks()]

    def withdraw(self, task_id: str) -> None:
        """Remove a stopping task from the view, even if no replacement is listed yet."""
        self._recompute(self.view.value.withdrawn | {task_id})

    async def _watch_records(self) -> None:
        async for _ in self.records:
            self.loop.wake()

    async def _update(self, _is_resync: bool) -> float | None:
        self._recompute(self.view.value.withdrawn)
        return _READINESS_POLL_SECONDS if self.view.value.unready else None

    def _recompute(self, withdrawn: frozenset[str]) -> None:
        records, node = self.records.value, self._node()
        local = [(task, status) for task, status in self._tasks() if task.networks]
        inputs = (
            records,
            node,
            withdrawn,
            [(task, status.SerializeToString()) for task, status in local],
        )
        view = self.view.value
        if inputs != self._inputs:  # a readiness poll must not visit every task of the cluster
            view = compute(records, node, local, withdrawn)
            self._inputs, self._expected_ports = inputs, plan.tcp_ports(view)
        pids = [(task.id, status.container.pid) for task, status in local]
        unready = frozenset(self._readiness.unready_ports(pids, self._expected_ports))
        ports = self._host.dynamic_ports(self._ports_path) if view.nodes else {}
        self.view.set(replace(view, unready=unready, dynamic_ports=ports))

    async def _publish(self) -> None:
        """Save each view. Its readers do not wait for the disk."""
        async for _ in self.view:
            view, saved = self.view.value, self.snapshot.value
            snapshot = _encode(view, saved.local.generation)
            if snapshot != saved and (view.is_known or view.tasks):
                snapshot.local.generation += 1
                await self._file.save(cache_files.encode(snapshot))
                self.snapshot.set(snapshot)


def _encode(view: RoutingView, generation: int) -> FollowResponse:
    snapshot = FollowResponse(
        complete=view.is_known,
        networks=view.networks.values(),
        nodes=view.nodes.values(),
        services=view.services.values(),
        tasks=[task for task in view.tasks.values() if not task.starting],
        starting_tasks=[task for task in view.tasks.values() if task.starting],
    )
    local = snapshot.local
    local.version, local.generation = LocalRouting.VERSION_1, generation
    local.node_id = view.node_id
    for (address, target_port), port in view.dynamic_ports.items():
        local.dynamic_ports.add(address=address, target_port=target_port, port=port)
    return snapshot
