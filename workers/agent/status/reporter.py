"""Send the parent the agent's data for `swarmd status`."""

import asyncio
import json
import math
import time
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import asdict
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import conditions, json_form, supervisor_programs
from swarmd.api import tasks as task_helpers
from swarmd.api.display import absences
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.api.replicas import messages, sources
from swarmd.api.replicas.state import State
from swarmd.api.replicas.summary import Summary
from swarmd.clock import Clock
from swarmd.concurrency import wait_event
from swarmd.ipc.messages import Status
from swarmd.ipc.parent_link import ParentLink
from workers.agent.agent import Agent
from workers.agent.executors.choose import Engines
from workers.agent.networks.ingress.mesh import RoutingMesh
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.problems import Problems
from workers.agent.tasks.task_set import TaskSet

_INTERVAL_SECONDS: Final = 1.0
_SECONDS_PER_START: Final = 0.01
_MAX_DELAY_SECONDS: Final = 3.0
_MAX_LISTED_TASKS: Final = 10
_MAX_ABSENCES: Final = 200  # The status must fit in one message.
_MAX_STATE_BYTES: Final = 300 << 10


class _Row(NamedTuple):
    state: ServiceState
    line: str
    """The JSON form of the service's Program message."""


class _LocalStates:
    """The states of this node's services. Only those with a changed task are computed again."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[Summary, _Row]] = {}

    @property
    def expires_at(self) -> float:
        return min((summary.expires_at for summary, _ in self._known.values()), default=math.inf)

    def update(self, snapshots: list[api.Task]) -> list[_Row]:
        now, known, self._known = time.time(), self._known, {}
        for service_id, own in sources.by_service(snapshots).items():
            entry = known.get(service_id)
            if entry is None or entry[0].facts.tasks != own or now >= entry[0].expires_at:
                summary = Summary(next(sources.of_node(own, now)))
                program = messages.program(summary, limit=_MAX_ABSENCES)
                if not summary.replicas:  # they were stopped, or have left this node
                    program.state.state = State.STOPPED
                program.slots.extend(item.task.slot for item in summary.replicas)
                own_labels = summary.service.spec.annotations.labels
                program.supervisor_names = own_labels.get(supervisor_programs.LABEL, "")
                entry = summary, _Row(program.state, json.dumps(json_form.encode(program)))
            self._known[service_id] = entry
        return [row for _, row in self._known.values()]


class StatusReporter:
    """A reporter of the agent's state, which is idle while nothing changes."""

    def __init__(
        self,
        link: ParentLink,
        agent: Agent,
        tasks: TaskSet,
        engines: Engines,
        *,
        networks: OverlayDriver,
        mesh: RoutingMesh,
        problems: Problems,
    ) -> None:
        self._link = link
        self._agent = agent
        self._tasks = tasks
        self._engines = engines
        self._networks = networks
        self._mesh = mesh
        self._problems = problems
        self._reported: dict[str, str] = {}
        self._states = _LocalStates()
        self._changed = asyncio.Event()

    async def run(self, clock: Clock) -> None:
        """Report changes until cancelled, at most once a second."""
        async with asyncio.TaskGroup() as group:
            for source in (
                self._tasks.changes(),
                self._mesh.changes(),
                aiter(self._problems.changes),
            ):
                group.create_task(self._follow(source))
            while True:
                await self._wait_for_burst(clock)
                self._changed.clear()
                self.report()
                await clock.sleep(_INTERVAL_SECONDS)
                if self._is_settled():
                    seconds = max(0.0, self._states.expires_at - time.time())
                    await wait_event(self._changed, clock, seconds if seconds < math.inf else None)

    def report(self) -> None:
        """Send the status if it has changed."""
        agent, networks, mesh = self._agent, self._networks, self._mesh
        states = Counter(
            task_helpers.display_state(api.Task(status=manager.status))
            for manager in self._tasks.managers()
        )
        by_state = [f"{count} {state}" for state, count in states.items()]
        problems = self._problems.details
        snapshots = self._tasks.restarts.snapshots()
        status = {
            "tasks": str(states.total()),
            "task_states": ", ".join(sorted(by_state)),
            "replicas": json.dumps(_host_replicas(self._tasks), sort_keys=True),
            **_replica_status(snapshots, self._states.update(snapshots)),
            "engines": ", ".join(self._engines.names),
            "networks": networks.unavailable_reason or "carried",
            "ports": mesh.unavailable_reason or mesh.port_conflicts or networks.ingress_error,
            "exposed": networks.warning,
            "manager": agent.manager,
            "refused": agent.rejection,
            "problems": json.dumps(
                [
                    {"kind": kind, "message": message, "warning": kind.is_warning}
                    for kind, message in problems
                ]
            ),
            **_outage_status(agent, self._tasks),
        }
        if status != self._reported:
            self._link.report(Status(status))
            self._reported = status

    async def _wait_for_burst(self, clock: Clock) -> None:
        """Let many tasks start first. The report would describe each, and be outdated at once."""
        starting = sum(manager.is_starting for manager in self._tasks.managers())
        await clock.sleep(min(starting * _SECONDS_PER_START, _MAX_DELAY_SECONDS))

    def _is_settled(self) -> bool:
        """Return False during an outage or a pending restart, which change without events."""
        return bool(self._reported["manager"]) and not any(
            manager.should_run
            and manager.has_exited
            and not task_helpers.belongs_to_job(manager.task)
            for manager in self._tasks.managers()
        )

    async def _follow(self, changes: AsyncIterator[None]) -> None:
        async for _ in changes:
            self._changed.set()


def _host_replicas(tasks: TaskSet) -> Counter[str]:
    """Count the host processes that each service should have on this node."""
    slots = {
        (task.service_annotations.name, task.slot)
        for manager in tasks.managers()
        if task_helpers.is_host_process(task := manager.task)
        and task_helpers.is_wanted(task)
        and not task_helpers.belongs_to_job(task)
        and manager.status.state != api.TaskState.COMPLETE
    }
    return Counter(service for service, _ in slots)


def _replica_status(snapshots: list[api.Task], rows: list[_Row]) -> dict[str, str]:
    """Return the typed states, and the keys that `swarmd status` of 0.5.0 reads."""
    rows = sorted(rows, key=lambda row: (not row.state.has_problem, not row.state.replicas))
    states, lines, size = [row.state for row in rows], [], 0
    for _, line in rows:
        if size + len(line) <= _MAX_STATE_BYTES:
            size += len(line)
            lines.append(line)
    missing = absences.not_running(states)[:_MAX_ABSENCES]
    return {
        "programs": f"[{','.join(lines)}]",
        "omitted_programs": str(len(rows) - len(lines) or ""),
        "restarts": json.dumps(
            {state.name: state.restarts for state in states if state.restarts}, sort_keys=True
        ),
        "impaired": " ".join(
            [task.id for task in snapshots if task_helpers.impairment(task)][:_MAX_ABSENCES]
        ),
        "not_running": json.dumps([asdict(absence) for absence in missing]),
    }


def _outage_status(agent: Agent, tasks: TaskSet) -> dict[str, str]:
    error = ""
    if not (agent.manager or agent.rejection) and (agent.last_error or tasks.contact.is_outage()):
        reason = agent.last_error or "no response"
        error = f"no manager is reachable ({reason}); this node restarts its tasks itself"
    waiting = tasks.restarts.waiting()
    if len(waiting) > _MAX_LISTED_TASKS:
        waiting[_MAX_LISTED_TASKS:] = [f"and {len(waiting) - _MAX_LISTED_TASKS} more"]
    managers = (manager for manager in tasks.managers() if manager.should_run)
    count = sum(conditions.local_restarts(manager.status) for manager in managers)
    return {
        "manager_error": error,
        "waiting_tasks": "; ".join(waiting),
        "local_restarts": str(count or ""),
    }
