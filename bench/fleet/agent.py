"""A simulated agent that uses the real dispatcher protocol."""

import asyncio
import time
from collections.abc import Iterable
from random import Random
from typing import Any, Final

from grpc import aio
from grpc.aio import EOF  # type: ignore[attr-defined]  # missing from the type stubs

from bench.fleet.behaviour import Behaviour, Step, plan_steps
from swarmd import api
from swarmd.api import times
from swarmd.api.protos.dispatcher_pb2_grpc import DispatcherStub
from swarmd.common.backoff import Backoff
from swarmd.common.concurrency import run_in_task
from swarmd.common.logs import fields, get_logger
from swarmd.rpc.channel import dial_manager
from swarmd.rules.scheduling import vitals
from swarmd.security.certificates import NodeCertificates

log = get_logger(__name__)

Update = api.UpdateTaskStatusRequest.TaskStatusUpdate
_Action = api.AssignmentChange.AssignmentAction
_COMPLETE: Final = api.AssignmentsMessage.Type.COMPLETE
_RPC_TIMEOUT: Final = 30.0
_MAX_UPDATES_PER_REPORT: Final = 1024
_NANO_CPUS: Final = 64_000_000_000
_MEMORY: Final = 256 << 30


class Agent:
    """A simulated node that maintains a session and reconnects if it fails."""

    def __init__(
        self, address: str, certificates: NodeCertificates, behaviour: Behaviour, rng: Random
    ) -> None:
        self.id = certificates.identity.node_id
        self.behaviour = behaviour
        self.tasks: dict[str, api.Task] = {}
        self.reported: dict[str, api.TaskState.ValueType] = {}
        """The last reported state of each assigned task."""
        self.registered = asyncio.Event()
        self.sessions = 0
        self.losses: list[str] = []
        """The reason for each lost session."""
        self.slowest_heartbeat = 0.0
        """The highest heartbeat latency, in seconds."""
        self._address = address
        self._certificates = certificates
        self._rng = rng
        self._unsent: dict[str, list[api.TaskStatus]] = {}
        self._has_updates = asyncio.Event()
        self._runners: dict[str, asyncio.Task[None]] = {}
        self._dropped = asyncio.Event()

    def drop(self) -> None:
        """Drop the connection, which forces a reconnect."""
        self._dropped.set()

    async def run(self) -> None:
        """Maintain a session until cancelled."""
        backoff = Backoff(0.1, 8.0, self._rng)
        try:
            while True:
                try:
                    await run_in_task(self._session(backoff))
                except (aio.AioRpcError, TimeoutError, ExceptionGroup) as error:
                    self.registered.clear()
                    self.losses.append(_reason(error))
                    delay = backoff.next()
                    details = fields(node=self.id, reason=self.losses[-1], retry_in=delay)
                    log.info("a simulated node lost its session", extra=details)
                    await asyncio.sleep(delay)
        finally:
            self.registered.clear()
            for runner in self._runners.values():
                runner.cancel()

    async def _session(self, backoff: Backoff) -> None:
        async with dial_manager(self._address, self._certificates) as channel:
            stub: Any = DispatcherStub(channel)
            messages = stub.Session(api.SessionRequest(description=self._description()))
            async with asyncio.timeout(_RPC_TIMEOUT):
                first = await messages.read()
            if first is EOF:
                raise TimeoutError("the manager ended the session before it began")
            self.sessions += 1
            self.registered.set()
            backoff.reset()
            session_id = first.session_id
            async with asyncio.TaskGroup() as group:
                group.create_task(self._listen(messages))
                group.create_task(self._send_heartbeats(stub, session_id))
                group.create_task(self._watch_assignments(stub, session_id))
                group.create_task(self._report(stub, session_id))
                group.create_task(self._wait_dropped())

    async def _wait_dropped(self) -> None:
        await self._dropped.wait()
        self._dropped.clear()
        self.registered.clear()
        raise TimeoutError("connection dropped")

    async def _listen(self, messages: Any) -> None:
        while await messages.read() is not EOF:
            pass
        raise TimeoutError("the manager ended the session")

    async def _send_heartbeats(self, stub: Any, session_id: str) -> None:
        request = api.HeartbeatRequest(session_id=session_id)
        while True:
            start = time.monotonic()
            reply = await stub.Heartbeat(request, timeout=_RPC_TIMEOUT, metadata=(self._vitals(),))
            self.slowest_heartbeat = max(self.slowest_heartbeat, time.monotonic() - start)
            await asyncio.sleep(times.seconds(reply.period))

    def _vitals(self) -> tuple[str, str]:
        """Return heartbeat metadata with random resource usage."""
        certificates, load = self._certificates, self._rng.randrange(100)
        validity = int(certificates.not_before.timestamp()), int(certificates.not_after.timestamp())
        return vitals.to_metadata(vitals.Vitals(load, load * _MEMORY // 100, *validity))

    # Tasks.

    async def _watch_assignments(self, stub: Any, session_id: str) -> None:
        """Apply assignments, reopening the stream if there is a gap in the sequence."""
        while True:
            call = stub.Assignments(api.AssignmentsRequest(session_id=session_id))
            sequence = ""
            while (message := await call.read()) is not EOF:
                if message.type != _COMPLETE and message.applies_to != sequence:
                    break
                sequence = message.results_in
                self._apply_assignments(message)
            call.cancel()

    def _apply_assignments(self, message: api.AssignmentsMessage) -> None:
        changes = [change for change in message.changes if change.assignment.HasField("task")]
        if message.type == _COMPLETE:
            assigned = {change.assignment.task.id for change in changes}
            self._remove_tasks([task_id for task_id in self.tasks if task_id not in assigned])
        self._remove_tasks(
            change.assignment.task.id for change in changes if change.action == _Action.REMOVE
        )
        for change in changes:
            if change.action == _Action.UPDATE:
                self._update_task(change.assignment.task)

    def _remove_tasks(self, task_ids: Iterable[str]) -> None:
        for task_id in task_ids:
            self.tasks.pop(task_id, None)
            self.reported.pop(task_id, None)
            self._stop(task_id)

    def _update_task(self, task: api.Task) -> None:
        previous = self.tasks.get(task.id)
        self.tasks[task.id] = task
        if previous is not None and previous.desired_state == task.desired_state:
            return
        self._stop(task.id)
        reported = max(self.reported.get(task.id, 0), task.status.state)
        plan = list(plan_steps(task, reported, self.behaviour, self._rng))
        while plan and not plan[0][0]:
            self._queue_status(task.id, plan.pop(0)[1])
        if plan:
            runner = asyncio.get_running_loop().create_task(self._run_steps(task.id, plan))
            self._runners[task.id] = runner

    async def _run_steps(self, task_id: str, plan: list[Step]) -> None:
        for seconds, state in plan:
            await asyncio.sleep(seconds)
            self._queue_status(task_id, state)
        del self._runners[task_id]

    def _stop(self, task_id: str) -> None:
        runner = self._runners.pop(task_id, None)
        if runner is not None:
            runner.cancel()

    # Reports.

    def _queue_status(self, task_id: str, state: "api.TaskState.ValueType") -> None:
        status = api.TaskStatus(state=state, message="simulated")
        status.timestamp.GetCurrentTime()
        if state == api.TaskState.FAILED:
            status.err = "task: simulated"
        self.reported[task_id] = state
        self._unsent.setdefault(task_id, []).append(status)
        self._has_updates.set()

    async def _report(self, stub: Any, session_id: str) -> None:
        """Send one status report at a time, batching the updates that arrive in between."""
        for task_id, state in self.reported.items():  # a new session needs every status again
            self._queue_status(task_id, state)
        while True:
            await self._has_updates.wait()
            self._has_updates.clear()
            unsent, self._unsent = self._unsent, {}
            updates = [
                Update(task_id=task_id, status=status)
                for task_id, statuses in unsent.items()
                for status in (statuses if self.behaviour.every_state else statuses[-1:])
            ]
            for start in range(0, len(updates), _MAX_UPDATES_PER_REPORT):
                batch = updates[start : start + _MAX_UPDATES_PER_REPORT]
                request = api.UpdateTaskStatusRequest(session_id=session_id, updates=batch)
                await stub.UpdateTaskStatus(request, timeout=_RPC_TIMEOUT)

    def _plugins(self) -> list[api.PluginDescription]:
        overlay = api.PluginDescription(type="Network", name="overlay")
        return [overlay] if self.behaviour.supports_overlay else []

    def _description(self) -> api.NodeDescription:
        return api.NodeDescription(
            hostname=f"{self.behaviour.hostname}-{self.id[:8]}",
            platform=api.Platform(os="linux", architecture="x86_64"),
            resources=api.Resources(nano_cpus=_NANO_CPUS, memory_bytes=_MEMORY),
            engine=api.EngineDescription(
                engine_version="0", labels=self.behaviour.labels, plugins=self._plugins()
            ),
        )


def _reason(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):
        return _reason(error.exceptions[0])
    return error.details() or "" if isinstance(error, aio.AioRpcError) else str(error)
