"""An asynchronous connection to Docker Engine.

SDK calls run in a thread pool. Errors and malformed responses are reported and retried; they never
crash the agent.

An event wakes the task's waiters, which inspect the container again. All waiters wake after a
reconnect, and a periodic poll detects changes that no event reported.

An outage begins when a new connection fails. Open connections prove nothing, because a stopping
engine still serves them and a hung one never closes them.
"""

import asyncio
import contextlib
import json
import re
import socket
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Any, Final, TypeVar

from docker import APIClient
from docker.constants import DEFAULT_DOCKER_API_VERSION
from docker.errors import create_api_error_from_http_exception
from docker.utils import kwargs_from_env
from requests import HTTPError, Response

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import first_of, run_in_task, time_limit, wait_any, wait_event
from swarmd.common.https_adapter import HttpsAdapter
from swarmd.common.logs import fields, get_logger
from workers.agent.executors.docker import lifetime, state, stream
from workers.agent.executors.docker.container import TASK_ID_LABEL, TASK_LABEL
from workers.agent.executors.docker.errors import (
    ENGINE_ERRORS,
    PARSE_ERRORS,
    EngineUnreachableError,
    describe_invalid_response,
    translate,
)
from workers.agent.executors.docker.state import ContainerState
from workers.agent.executors.docker.timestamps import Timestamp
from workers.agent.executors.errors import ExecutorError, TemporaryError

log = get_logger(__name__)
_T = TypeVar("_T")

_MAX_API_VERSION: Final = "1.51"  # Newer versions may drop fields that the agent reads.
_CONCURRENT_CALLS: Final = 16
_SLOW_CALL_SECONDS: Final = 1
_CALL_TIMEOUT: Final = 60
_MAX_THREADS: Final = _CONCURRENT_CALLS * (_CALL_TIMEOUT // _SLOW_CALL_SECONDS + 1)
_PROBE_TIMEOUT: Final = 5.0
_CONNECT_TIMEOUT: Final = 20.0
_POLL_SECONDS: Final = 15.0
_PING_SECONDS: Final = 3.0
_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 2.0
_EVENTS: Final = ("start", "die", "destroy", "health_status", "oom", "pause", "unpause", "kill")
_HEALTH: Final = re.compile(r"\((healthy|unhealthy|health: starting)\)")


class Engine:
    """A Docker Engine client. Calls fail unless `run` has established a connection."""

    def __init__(self, address: str, clock: Clock, rng: Random) -> None:
        self.address = address
        self.info: Mapping[str, Any] = {}
        self.api_version = ""
        self._clock = clock
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._pool = ThreadPoolExecutor(_MAX_THREADS, thread_name_prefix="docker")
        self._slots = asyncio.Semaphore(_CONCURRENT_CALLS)
        self.outage_start: float | None = None
        """When the current outage began (monotonic), or None."""
        self._ping_pool = ThreadPoolExecutor(1, thread_name_prefix="docker-ping")
        self._ping_lock = asyncio.Lock()
        self._needs_pings = asyncio.Event()
        self._up = asyncio.Event()
        self._down = asyncio.Event()
        self._on_outage: list[Callable[[], None]] = []
        self._client: APIClient | None = None
        self._attempted = asyncio.Event()
        self._reason = "not connected yet"
        self._watchers: dict[str, set[asyncio.Event]] = {}
        self._snapshot: dict[str, str] = {}
        self._signalled: set[str] = set()
        self._on_connect: list[Callable[[], None]] = []
        self._on_change: list[Callable[[str], None]] = []

    def on_connect(self, callback: Callable[[], None]) -> None:
        """Register a callback that runs after each successful connection."""
        self._on_connect.append(callback)

    def on_outage(self, callback: Callable[[], None]) -> None:
        """Register a callback that runs when an outage begins or its cause changes."""
        self._on_outage.append(callback)

    def on_change(self, callback: Callable[[str], None]) -> None:
        """Register a callback that receives the ID of a task whose container may have changed."""
        self._on_change.append(callback)

    async def run(self) -> None:
        """Monitor the engine until cancelled, reconnecting as needed."""
        try:
            while True:
                try:
                    await run_in_task(self._run_connection())
                except ExecutorError as error:
                    self._handle_disconnect(str(error))
                except PARSE_ERRORS as error:
                    self._handle_disconnect(describe_invalid_response(error))
                await self._clock.sleep(self._backoff.next())
        finally:
            self._pool.shutdown(wait=False, cancel_futures=True)
            self._ping_pool.shutdown(wait=False, cancel_futures=True)

    @property
    def error(self) -> str:
        """The description of the current outage, or an empty string."""
        return "" if self.outage_start is None else str(self._unreachable_error(self._reason))

    async def is_reachable(self) -> bool:
        """Test the engine now, unless it is known to be down. A failure begins an outage."""
        async with self._ping_lock:
            if self.outage_start is None:
                try:
                    await self._ping()
                except ExecutorError as error:
                    self._begin_outage(str(error))
        return self.outage_start is None

    async def wait_reachable(self) -> None:
        """Wait until the engine is connected."""
        await self._up.wait()

    async def wait_connected(self) -> None:
        """Wait for the first connection attempt. Raise TemporaryError if not connected."""
        try:
            async with time_limit(_CONNECT_TIMEOUT):
                await self._attempted.wait()
        except TimeoutError:
            self._reason = "timed out"
        self._connection()

    async def call(self, operation: Callable[[APIClient], _T]) -> _T:
        """Run an SDK operation in a thread, converting its errors to ExecutorError."""
        await self.wait_connected()
        with self._annotate_errors():
            return await self._until_outage(partial(operation, self._connection()))

    async def stream(
        self, method: str, path: str, params: Mapping[str, Any], headers: Mapping[str, str] | None
    ) -> AsyncGenerator[bytes, None]:
        """Yield the chunks of a streaming response. Errors are converted as in `call`."""
        await self.wait_connected()
        body = stream.read_chunks(
            partial(_open_stream, self._connection(), method, path, params, headers)
        )
        with self._annotate_errors():
            try:
                async with contextlib.aclosing(body):
                    async for chunk in body:
                        yield chunk
            except ENGINE_ERRORS as error:
                raise translate(error) from error

    async def inspect(self, name: str) -> dict[str, Any]:
        """Inspect a container. Raise GoneError if it does not exist."""
        return dict(await self.call(lambda client: client.inspect_container(name)))

    async def state(self, name: str) -> ContainerState:
        """Return a container's state. Raise GoneError if it does not exist."""
        inspected = await self.inspect(name)
        try:
            return state.read(inspected)
        except PARSE_ERRORS as error:
            raise TemporaryError(describe_invalid_response(error)) from error

    def was_signalled(self, task_id: str) -> bool:
        """Return whether the task's container was sent a signal, and clear the flag."""
        signalled = task_id in self._signalled
        self._signalled.discard(task_id)
        return signalled

    async def was_stopped_by_engine(self, container: ContainerState) -> bool:
        """Return whether an exited container was stopped by an engine shutdown.

        A stopping engine still serves existing connections but accepts no new ones. This check
        opens a new connection, so it raises TemporaryError until the engine has restarted.
        """
        engine_start = await self._until_outage(
            partial(_fetch_start_time, self.address, self.info, self.api_version)
        )
        return engine_start is not None and container.started < engine_start

    async def wait(
        self, name: str, task_id: str, until: Callable[[ContainerState], bool]
    ) -> ContainerState:
        """Return the container's state once it satisfies `until`, or raise GoneError."""
        with self.watch(task_id) as changed:
            while True:
                changed.clear()
                current = await self.state(name)
                if until(current):
                    return current
                await changed.wait()

    @contextlib.contextmanager
    def watch(self, task_id: str) -> Iterator[asyncio.Event]:
        """Yield an event that is set whenever the task's container may have changed."""
        changed = asyncio.Event()
        watchers = self._watchers.setdefault(task_id, set())
        watchers.add(changed)
        self._needs_pings.set()
        try:
            yield changed
        finally:
            watchers.discard(changed)
            if not watchers and self._watchers.get(task_id) is watchers:
                del self._watchers[task_id]

    def _connection(self) -> APIClient:
        if self._client is None or self.outage_start is not None:
            raise self._unreachable_error(self._reason)
        return self._client

    @contextlib.contextmanager
    def _annotate_errors(self) -> Iterator[None]:
        """Add the engine's address to connection errors raised in the block."""
        try:
            yield
        except EngineUnreachableError as error:
            raise self._unreachable_error(str(error)) from error

    def _unreachable_error(self, reason: str) -> TemporaryError:
        return TemporaryError(f"cannot reach Docker Engine at {self.address}: {reason}")

    async def _in_thread(self, operation: Callable[[], _T]) -> _T:
        """Run a call. A slow one gives up its slot, because it may be waiting for a hung mount."""
        try:
            with contextlib.ExitStack() as stack:
                async with self._slots:
                    result = asyncio.get_running_loop().run_in_executor(self._pool, operation)
                    stack.callback(result.cancel)
                    await wait_any([result], _SLOW_CALL_SECONDS)
                return await result
        except ENGINE_ERRORS as error:
            raise translate(error) from error

    async def _until_outage(self, operation: Callable[[], _T]) -> _T:
        """Run an operation in a thread, but stop waiting for it once an outage begins."""

        async def fail() -> _T:
            await self._down.wait()
            raise EngineUnreachableError(self._reason)

        return await first_of(self._in_thread(operation), fail())

    async def _ping(self) -> None:
        """Send a request on a new connection, in a thread that slow calls cannot occupy."""
        try:
            await asyncio.get_running_loop().run_in_executor(self._ping_pool, _ping, self.address)
        except ENGINE_ERRORS as error:
            raise translate(error) from error

    async def _run_connection(self) -> None:
        """Connect and monitor containers. Raise TemporaryError when the connection is lost."""
        await self._ping()
        client = await self._in_thread(partial(connect, self.address))
        try:
            self.info = await self._in_thread(client.info)
            self.api_version = client.api_version
            await self._monitor(client)
        except BaseExceptionGroup as errors:
            raise _first_error(errors) from errors
        finally:
            self._client = None
            client.close()

    async def _monitor(self, client: APIClient) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_events(client))
            self._snapshot = await self._poll(client) or {}
            self._handle_connect(client)
            group.create_task(self._detect_outage())
            while True:
                await self._clock.sleep(_POLL_SECONDS)
                self._needs_pings.set()
                self._wake_changed(await self._poll(client))

    async def _detect_outage(self) -> None:
        """Raise when an outage begins. Without tasks to watch, test only after each poll."""
        while True:
            if not self._watchers and self.outage_start is None:
                self._needs_pings.clear()
                await self._needs_pings.wait()
            await wait_event(self._down, self._clock, _PING_SECONDS)
            if not await self.is_reachable():
                raise TemporaryError(self._reason)

    def _handle_connect(self, client: APIClient) -> None:
        log.info(
            "connected to Docker Engine",
            extra=fields(engine=self.address, version=self.info.get("ServerVersion", "")),
        )
        self._client, self.outage_start = client, None
        self._down.clear()
        self._up.set()
        self._attempted.set()
        self._backoff.reset()
        self._wake_all()
        for callback in self._on_connect:
            callback()

    def _handle_disconnect(self, reason: str) -> None:
        if self._up.is_set():  # A proxy may have closed an idle connection: try once more.
            log.info(
                "lost the connection to Docker Engine",
                extra=fields(engine=self.address, reason=reason),
            )
            self._up.clear()
            self._reason = reason
        else:
            self._begin_outage(reason)

    def _begin_outage(self, reason: str) -> None:
        if self.outage_start is not None and reason == self._reason:
            return
        log.warning(
            "Docker Engine is unreachable", extra=fields(engine=self.address, reason=reason)
        )
        self._reason = reason
        if self.outage_start is None:
            self.outage_start = self._clock.monotonic()
        self._up.clear()
        self._down.set()
        self._needs_pings.set()
        self._attempted.set()
        for callback in self._on_outage:
            callback()
        self._wake_all()

    async def _follow_events(self, client: APIClient) -> None:
        """Process events, starting slightly in the past to cover the time spent connecting."""
        params = {
            "since": str(int(self._clock.now()) - 2),
            "filters": json.dumps(
                {"type": ["container"], "label": [TASK_LABEL], "event": list(_EVENTS)}
            ),
        }
        body = stream.read_chunks(partial(_open_stream, client, "GET", "/events", params, None))
        try:
            async for event in stream.json_lines(body):
                task_id = event["Actor"]["Attributes"].get(TASK_ID_LABEL, "")
                if event["Action"] == "kill" and task_id in self._watchers:
                    self._signalled.add(task_id)
                self._wake(task_id)
        except ENGINE_ERRORS as error:
            raise translate(error) from error
        raise TemporaryError("the engine closed the connection")

    async def _poll(self, client: APIClient) -> dict[str, str] | None:
        """Return the state and health of each task's container, by task ID.

        Return None if the listing fails. A single corrupt container can cause that, while the
        others can still be inspected individually.
        """
        try:
            containers = await self._in_thread(
                partial(client.containers, all=True, filters={"label": [TASK_LABEL]})
            )
        except TemporaryError:
            raise
        except ExecutorError as error:
            log.warning(
                "failed to list containers",
                extra=fields(engine=self.address, reason=error),
            )
            return None
        return {
            container["Labels"].get(
                TASK_ID_LABEL, ""
            ): f"{container['State']} {_parse_health(container['Status'])}"
            for container in containers
        }

    def _wake_changed(self, snapshot: dict[str, str] | None) -> None:
        if snapshot is None:
            self._wake_all()
            return
        previous, self._snapshot = self._snapshot, snapshot
        for task_id in previous.keys() | snapshot.keys():
            if previous.get(task_id) != snapshot.get(task_id):
                self._wake(task_id)

    def _wake(self, task_id: str) -> None:
        for changed in self._watchers.get(task_id, ()):
            changed.set()
        for callback in self._on_change:
            callback(task_id)

    def _wake_all(self) -> None:
        for task_id in self._watchers:
            self._wake(task_id)


def connect(address: str, timeout: int = _CALL_TIMEOUT, version: str = "") -> APIClient:
    """Create an SDK client whose calls time out after `timeout` seconds. This call blocks.

    Proxy settings must not apply to the engine, but they can only be disabled on an existing
    client. The SDK's `auto` version would send a request before that, so this function queries the
    API version itself if `version` is empty.
    """
    if address.startswith("unix://"):
        _probe_socket(address.removeprefix("unix://"))
    tls = kwargs_from_env().get("tls") if address.startswith("tcp://") else None

    def make_client(version: str) -> APIClient:
        client = APIClient(
            address, version, timeout, tls or False, max_pool_size=_CONCURRENT_CALLS * 2
        )
        client.trust_env = False
        if tls:
            client.mount("https://", HttpsAdapter(system_roots=False, verify=bool(client.verify)))
        return client

    if not version:
        with contextlib.closing(make_client(version=DEFAULT_DOCKER_API_VERSION)) as probe:
            version = choose_api_version(probe.version(api_version=False))
    return make_client(version)


def _ping(address: str) -> None:
    """Wait for any response from the engine."""
    with contextlib.closing(connect(address, version=DEFAULT_DOCKER_API_VERSION)) as client:
        client.get(f"{client.base_url}/_ping", timeout=_PROBE_TIMEOUT, stream=True).close()


def choose_api_version(versions: Mapping[str, Any]) -> str:
    """Return the version closest to the newest known one, given the engine's /version response."""
    candidates = (versions.get("MinAPIVersion") or "1.0", _MAX_API_VERSION, versions["ApiVersion"])
    return sorted(map(str, candidates), key=lambda text: [*map(int, text.split("."))])[1]


def _fetch_start_time(address: str, info: Mapping[str, Any], version: str) -> Timestamp | None:
    with contextlib.closing(connect(address, version=version)) as client:
        return lifetime.start_time(client, address, info)


def _probe_socket(path: str) -> None:
    """Raise OSError if nothing is listening. The SDK would wrap the error and leak a socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.settimeout(_PROBE_TIMEOUT)
        sock.connect(path)


def _open_stream(
    client: APIClient,
    method: str,
    path: str,
    params: Mapping[str, Any],
    headers: Mapping[str, str] | None,
) -> Response:
    """Send a streaming request that has no read timeout. This call blocks."""
    response = client.request(
        method,
        f"{client.base_url}/v{client.api_version}{path}",
        params=dict(params),
        headers=dict(headers or {}),
        stream=True,
        timeout=(_CALL_TIMEOUT, None),
    )
    try:
        response.raise_for_status()
    except HTTPError as error:
        raise create_api_error_from_http_exception(error) from error
    return response


def _parse_health(status: str) -> str:
    match = _HEALTH.search(status)
    return match[1] if match else ""


def _first_error(errors: BaseExceptionGroup) -> BaseException:
    """Return the first exception in a possibly nested group."""
    error: BaseException = errors
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
