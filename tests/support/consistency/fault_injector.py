"""Randomly kill, suspend or partition the hosts of a cluster, one host at a time.

injector = FaultInjector(managers, net, service, random.Random(1))
injector.run(60)    # seconds
injector.events     # the injected faults, for assertion messages
"""

import random
import signal
import time
from collections.abc import Mapping, Sequence
from typing import Final

from swarmd import api
from tests.fakes.running_node import is_alive
from tests.support.consistency.quorum import (
    Managers,
    etcd_pid,
    host_pids,
    node_id,
    signal_all,
    suspend,
)
from tests.support.network.networks import Lan, NetNode
from tests.support.nodes.cluster import RealNode, wait

_PAUSE_SECONDS: Final = (0.5, 4.0)
_OUTAGE_SECONDS: Final = (0.5, 3.0)
_REPEAT_PROBABILITY: Final = 0.25
_HOST_FAULTS: Final = ("host",) * 4
_PARTIAL_FAULTS: Final = (
    "swarmd",
    "parent",
    "manager",
    "agent",
    "etcd",
    "etcd worker",
    "stopped",
    "cut",
)

Tasks = Mapping[str, tuple[str, int]]
"""Maps task ID to node ID and PID."""


class FaultInjector:
    """Injects faults and checks that the tasks of `service` die only when their host does."""

    def __init__(self, managers: Managers, net: Lan, service: str, rng: random.Random) -> None:
        self.events: list[str] = []
        self._managers = managers
        self._net = net
        self._service = service
        self._rng = rng
        self._count = len(self._running())

    def run(self, seconds: float) -> None:
        """Inject faults, usually waiting for recovery but sometimes hitting a host again first."""
        start = time.monotonic()
        victim, untouched, elsewhere = self._choose_victim()
        while time.monotonic() < start + seconds:
            fault = self._rng.choice(_HOST_FAULTS + _PARTIAL_FAULTS)
            self.events.append(f"{time.monotonic() - start:.1f} s: {victim.host.name}, {fault}")
            if fault == "host":
                untouched = elsewhere
            self._inject(fault, victim)
            time.sleep(self._rng.uniform(*_PAUSE_SECONDS))
            if self._rng.random() > _REPEAT_PROBABILITY:
                self._wait_recovered(untouched)
                victim, untouched, elsewhere = self._choose_victim()
        self._wait_recovered(untouched)

    def _choose_victim(self) -> tuple[NetNode, Tasks, Tasks]:
        """Return a random node, all running tasks, and the tasks on the other nodes."""
        victim = self._rng.choice(self._managers.nodes)
        assert isinstance(victim, NetNode)
        victim_id, running = node_id(victim), self._running()
        return (
            victim,
            running,
            {task: location for task, location in running.items() if location[0] != victim_id},
        )

    def _wait_recovered(self, untouched: Tasks) -> None:
        """Wait for all managers and replicas, and check that `untouched` tasks still run."""
        self._managers.wait_healthy()

        def has_recovered() -> bool:
            running = self._running()
            return len(running) == self._count and untouched.items() <= running.items()

        try:
            wait(has_recovered, f"{self._count} tasks, including {untouched}")
        except AssertionError as error:
            error.add_note("\n".join(map(_format_task, self._tasks())))
            raise

    def _tasks(self) -> Sequence[api.Task]:
        return self._managers.nodes[0].tasks(self._service)

    def _running(self) -> Tasks:
        """Return the tasks that are reported as running and have a live process."""
        state = api.TaskState.RUNNING
        return {
            task.id: (task.node_id, task.status.container.pid)
            for task in self._tasks()
            if task.status.state == task.desired_state == state
            and is_alive(task.status.container.pid)
        }

    def _inject(self, fault: str, victim: NetNode) -> None:
        outage = self._rng.uniform(*_OUTAGE_SECONDS)
        if fault == "cut":
            with self._net.partition(victim.host):
                time.sleep(outage)
        elif fault == "stopped":
            with suspend(host_pids(victim)):
                time.sleep(outage)
        elif fault == "host":
            victim.kill_all()
            time.sleep(outage)
            victim.spawn()
        else:
            signal_all(_target_pids(fault, victim), signal.SIGKILL)


def _format_task(task: api.Task) -> str:
    """Format a task for an assertion message."""
    state, desired = (
        api.TaskState.Name(value) for value in (task.status.state, task.desired_state)
    )
    location = f"{task.node_id} {task.status.container.pid}"
    reason = f"{task.status.message} {task.status.err}".strip()
    since = task.status.timestamp.ToJsonString()
    return (
        f"{task.id} slot {task.slot} at {location}: {state}, desired {desired}; {reason} ({since})"
    )


def _target_pids(fault: str, node: RealNode) -> list[int]:
    """Return the current PIDs that the fault applies to."""
    targets = {
        "swarmd": host_pids(node),
        "parent": [node.pid],
        "etcd": [etcd_pid(node)],
        "etcd worker": [node.worker_pid("etcd")],
    }
    return [pid for pid in targets.get(fault, [node.worker_pid(fault)]) if pid]
