"""Follow a stack's services and tasks, and call the manager for the endpoint.

gRPC needs asyncio, so it runs in a second thread. That thread only posts callbacks, and the state
changes when Supervisor's loop runs them in `receive`.
"""

import asyncio
import contextlib
import os
import queue
import threading
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from concurrent.futures import Future
from copy import deepcopy
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import psutil
from grpc import aio

from swarmd import api
from swarmd.api import tasks
from swarmd.common.concurrency import first_of, time_limit
from swarmd.ctl.client.connection import Control, connect
from swarmd.ctl.client.resolve import list_named, list_stack_objects, list_tasks
from swarmd.ctl.settings import Settings
from swarmd.ctl.supervisord.settings import EndpointSettings
from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.errors import from_rpc_error
from swarmd.rules import labels
from swarmd.state.mirror import read_report
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import read_tasks
from swarmd.supervisor_endpoint.states import changed_at

T = TypeVar("T")
Call = Callable[[Control], Awaitable[T]]
_ALL_ACTIONS: Final[Any] = 7
_CALL_SECONDS: Final = 30.0
_CHANGE_SECONDS: Final = 300.0
_PROBE_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 0.5
_NO_MANAGER: Final = "swarmd's manager is not available: see `swarmd status`"


class Cluster:
    """The stack as the manager reports it, or without a manager as the node has saved it."""

    def __init__(self, settings: EndpointSettings) -> None:
        self.state_dir = StateDir(Path(settings.state_dir))
        self.services: dict[str, api.Service] = {}
        self.tasks: defaultdict[str, dict[str, api.Task]] = defaultdict(dict)
        """By service ID and task ID."""
        self.has_manager = False
        self.has_had_manager = False
        self.is_stopping = False
        """Whether the stack's gate is closed, so that no program starts."""
        self.is_upgraded = False
        """Whether the node has restarted with another version."""
        self.on_services: Callable[[Collection[str] | None], None] = lambda _: None
        """Receives the IDs of the changed services, or None if any may have changed."""
        self.on_tasks: Callable[[Collection[str]], None] = lambda _: None
        self.wakeup, self._notifier = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._settings = settings
        self._batch = ""
        self._callbacks = queue.SimpleQueue[Callable[[], object]]()
        self._requests = queue.SimpleQueue[Callable[[], None]]()
        self._control: Control | None = None
        self._calls = asyncio.Lock()
        self._listing = asyncio.Lock()
        self._loop = asyncio.new_event_loop()

    def start(self) -> None:
        """Start the thread, and wait for the first state."""
        threading.Thread(target=self._loop.run_forever, name="cluster", daemon=True).start()
        task = asyncio.run_coroutine_threadsafe(self._run(), self._loop)
        task.add_done_callback(lambda _: self._post(task.result))  # an error ends the process
        self._callbacks.get()()

    def wake(self) -> None:
        """End the current or next wait of Supervisor's loop."""
        with contextlib.suppress(BlockingIOError):
            os.write(self._notifier, b"\0")

    def receive(self) -> None:
        """Apply what the other thread has posted."""
        with contextlib.suppress(BlockingIOError):
            os.read(self.wakeup, 1 << 16)
        while not self._callbacks.empty():
            self._callbacks.get()()

    def submit(
        self,
        call: Call[Any],
        names: Collection[str],
        on_done: Callable[[str], object],
        *,
        is_patient: bool,
    ) -> None:
        """Make a change after all earlier ones. Report its error or "" once the state shows it.

        `names` are those of the services that it changes. A patient change waits for a manager.
        """
        change = self._change(call, names, _CHANGE_SECONDS, is_patient=is_patient)
        future = asyncio.run_coroutine_threadsafe(change, self._loop)
        future.add_done_callback(lambda _: self._post(partial(on_done, _describe(future))))

    def begin_revision(self) -> None:
        """Make the following changes one revision of the stack, which a rollback undoes."""
        self._batch = os.urandom(8).hex()

    def call(self, call: Call[T]) -> T:
        """Wait for a short call that changes nothing, or raise SwarmError."""
        return self._wait(self._read(call))

    def change(self, call: Call[Any], names: Collection[str], *, is_large: bool = False) -> None:
        """Wait until a change to the named services is stored and shown, or raise SwarmError."""
        self._wait(self._change(call, names, _CHANGE_SECONDS if is_large else _CALL_SECONDS))

    def _wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        try:
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()
        finally:
            self.receive()

    def start_thread(self, target: Callable[[], None]) -> None:
        """Run a function with the caller's rights. An error ends the process."""

        def run() -> None:
            result = Future[None]()
            _complete(result, target)
            self._post(result.result)

        threading.Thread(target=run, daemon=True).start()

    def in_loop(self, function: Callable[[], T]) -> T:
        """From another thread, have Supervisor's loop run a function between two iterations."""
        result = Future[T]()
        self._requests.put(partial(_complete, result, function))
        self.wake()
        return result.result()

    def resume(self) -> None:
        self.is_stopping = False
        self.on_tasks(list(self.services))

    def serve_requests(self) -> None:
        while not self._requests.empty():
            self._requests.get()()
            self.wake()  # the next iteration acts on the result

    def as_node(self, function: Callable[[], T], seconds: float = _CALL_SECONDS) -> T:
        """Run a blocking function with the node's rights, or raise TimeoutError."""
        future = asyncio.run_coroutine_threadsafe(asyncio.to_thread(function), self._loop)
        return future.result(seconds)

    def _replace(self, services: Iterable[api.Service], found: Sequence[api.Task]) -> None:
        for task in () if self.has_manager else found:  # the agent may not have reconnected yet
            saved = self.tasks[task.service_id].get(task.id, task)
            if (changed_at(saved), saved.status.state) > (changed_at(task), task.status.state):
                task.status.CopyFrom(saved.status)
        known, self.services = self.services, {service.id: service for service in services}
        self.has_manager = self.has_had_manager = True
        self._replace_tasks(found, has_new_services=known != self.services)

    def _replace_named(
        self, names: Collection[str], services: Sequence[api.Service], found: Iterable[api.Task]
    ) -> None:
        current = {service.id: service for service in services}
        known = {
            k: item for k, item in self.services.items() if item.spec.annotations.name in names
        }
        for key in known.keys() - current.keys():
            del self.services[key]
            self.tasks.pop(key, None)
        self.services |= current
        self.tasks |= {key: {} for key in current}
        for task in found:
            self.tasks[task.service_id][task.id] = task
        if known != current:
            self.on_services(known | current)
        self.on_tasks(current)

    def _replace_locally(self, found: Sequence[api.Task]) -> None:
        known, self.has_manager = dict(self.services), False
        for task in () if self.has_had_manager else found:
            spec = api.ServiceSpec(annotations=task.service_annotations, task=task.spec)
            service = self.services.get(task.service_id, api.Service())
            spec.replicated.replicas = max(service.spec.replicated.replicas, task.slot)
            if task.desired_state != api.TaskState.REMOVE:
                self.services[task.service_id] = api.Service(id=task.service_id, spec=spec)
        self._replace_tasks(found, has_new_services=known != self.services)

    def _replace_tasks(self, found: Iterable[api.Task], *, has_new_services: bool) -> None:
        known, self.tasks = self.tasks, defaultdict(dict)
        for task in found:
            self.tasks[task.service_id][task.id] = task
        if has_new_services:
            self.on_services(None)
        self.on_tasks([key for key in self.services if known[key] != self.tasks[key]])

    def _apply(self, events: Iterable[api.WatchMessage.Event]) -> None:
        changed, service_ids = set(), []
        for event in events:
            is_task = event.object.HasField("task")
            item: Any = event.object.task if is_task else event.object.service
            table: Any = self.tasks[item.service_id] if is_task else self.services
            if event.action == api.WatchActionKind.WATCH_ACTION_REMOVE:
                table.pop(item.id, None)
            elif item.meta.version.index >= table.get(item.id, item).meta.version.index:
                table[item.id] = item
            changed.add(item.service_id if is_task else item.id)
            if not is_task:
                service_ids.append(item.id)
        if service_ids:
            self.on_services(service_ids)
        self.on_tasks(changed)

    # The remaining methods run in the second thread.

    def _post(self, callback: Callable[[], object]) -> None:
        self._callbacks.put(callback)
        self.wake()

    async def _read(self, call: Call[T]) -> T:
        with _as_unavailable():
            async with time_limit(_CALL_SECONDS), self._calls:
                return await self._attempt(call)

    async def _change(
        self, call: Call[Any], names: Collection[str], seconds: float, *, is_patient: bool = False
    ) -> None:
        """Repeat a change that has begun, so that a slow manager does not leave it half done."""
        with _as_unavailable():
            async with time_limit(seconds), self._calls:
                if self._control is None and not is_patient:
                    raise UnavailableError(_NO_MANAGER)
                while True:
                    with contextlib.suppress(UnavailableError):
                        await self._attempt(call)
                        return await self._attempt(partial(self._list_named, names=set(names)))
                    await asyncio.sleep(_RETRY_SECONDS)

    async def _attempt(self, call: Call[T]) -> T:
        if (control := self._control) is None:
            raise UnavailableError(_NO_MANAGER)
        control.batch = self._batch
        try:
            return await call(control)
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error
        except (aio.UsageError, asyncio.CancelledError) as error:  # closing a channel cancels calls
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            raise UnavailableError(_NO_MANAGER) from error

    async def _run(self) -> None:
        version = read_report(self.state_dir).get("version")
        while True:
            with contextlib.suppress(SwarmError, aio.AioRpcError, TimeoutError):
                async with connect(Settings(self._settings.control_socket)) as control:
                    current = read_report(self.state_dir).get("version")
                    self.is_upgraded = current != version
                    await first_of(self._watch(control), self._probe(control))
            self._control = None
            self._post(partial(self._replace_locally, self._read_saved_tasks()))
            await asyncio.sleep(_RETRY_SECONDS)

    async def _watch(self, control: Control) -> None:
        request = api.WatchRequest()
        for kind in ("service", "task"):
            request.entries.add(kind=kind, action=_ALL_ACTIONS)
        async for message in control.watch.Watch(request):
            if self._control is None:
                await self._list(control)
                self._control = control
            if events := [event for event in message.events if self._is_own(event.object)]:
                async with self._listing:  # an older list must not overwrite these
                    self._post(partial(self._apply, events))

    async def _probe(self, control: Control) -> None:
        """Raise an error if the manager hangs or has lost its quorum, which a watch survives."""
        request = api.GetNodeRequest(node_id=self._settings.node_id)
        while True:
            async with time_limit(_PROBE_SECONDS):
                await control.api.GetNode(request)
            await asyncio.sleep(_PROBE_SECONDS)

    async def _list(self, control: Control) -> None:
        async with self._listing:
            services = (await list_stack_objects(control, "service", self._settings.stack)).values()
            self._post(partial(self._replace, *await _with_tasks(control, services)))

    async def _list_named(self, control: Control, names: Collection[str]) -> None:
        async with self._listing:
            found = (await list_named(control, "service", names)).values()
            services = [item for item in found if self._is_own(api.Object(service=item))]
            self._post(partial(self._replace_named, names, *await _with_tasks(control, services)))

    def _is_own(self, item: api.Object) -> bool:
        annotations = (item.task.service_annotations, item.service.spec.annotations)
        return any(entry.labels.get(labels.STACK) == self._settings.stack for entry in annotations)

    def _read_saved_tasks(self) -> list[api.Task]:
        try:
            saved = read_tasks(self.state_dir)
        except SwarmError:
            return []
        own = [task for task in saved if self._is_own(api.Object(task=task))]
        for task in filter(tasks.is_running, own):
            if not psutil.pid_exists(task.status.container.pid):  # the agent is stopped too
                task.status.state = api.TaskState.FAILED
        return sorted(own, key=tasks.created)


async def _with_tasks(
    control: Control, services: Collection[api.Service]
) -> tuple[list[api.Service], list[api.Task]]:
    service_ids = [service.id for service in services]
    found = await list_tasks(control, service_ids=service_ids) if services else []
    # An object that is kept would otherwise keep the memory of its whole response.
    return deepcopy(list(services)), deepcopy(found)


@contextlib.contextmanager
def _as_unavailable() -> Iterator[None]:
    try:
        yield
    except TimeoutError as error:
        raise UnavailableError(_NO_MANAGER) from error


def _complete(future: Future[T], function: Callable[[], T]) -> None:
    try:
        future.set_result(function())
    except Exception as error:  # noqa: BLE001 - the thread that waits handles it
        future.set_exception(error)


def _describe(future: Future[Any]) -> str:
    error = future.exception()
    return str(error) or repr(error) if error else ""
