"""The connection to one Docker engine: calls in threads, and the waits for its containers.

Whatever an engine answers, errors and nonsense too, is reported and tried again: it never ends the
agent.

Events say that something changed, never what: each waiting task looks again. So do all after the
engine was away, and a look at all containers now and then finds what no event reported.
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

from swarmd.backoff import Backoff
from swarmd.clock import Clock, time_limit
from swarmd.logs import fields, get_logger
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

_THREADS: Final = 16
_CALL_SECONDS: Final = 60
_KNOCK_SECONDS: Final = 5.0
_CONNECT_SECONDS: Final = 20.0
_LOOK_SECONDS: Final = 15.0
_FIRST_RETRY: Final = 0.1
_LONGEST_RETRY: Final = 5.0
_EVENTS: Final = ("start", "die", "destroy", "health_status", "oom", "pause", "unpause", "kill")
_HEALTH: Final = re.compile(r"\((healthy|unhealthy|health: starting)\)")


class Engine:
    """One engine. `run` keeps the connection; other calls fail while it is down."""

    def __init__(self, address: str, clock: Clock, random: Random) -> None:
        self.address = address
        self.info: Mapping[str, Any] = {}
        self.api_version = ""
        self._clock = clock
        self._backoff = Backoff(_FIRST_RETRY, _LONGEST_RETRY, random)
        self._pool = ThreadPoolExecutor(_THREADS, thread_name_prefix="docker")
        self._client: APIClient | None = None
        self._tried = asyncio.Event()
        self._reason = "not asked yet"
        self._watchers: dict[str, set[asyncio.Event]] = {}
        self._seen: dict[str, str] = {}
        self._signalled: set[str] = set()
        self._on_connect: list[Callable[[], None]] = []
        self._on_change: list[Callable[[str], None]] = []

    def on_connect(self, do: Callable[[], None]) -> None:
        """Call it after each time that the engine was found."""
        self._on_connect.append(do)

    def on_change(self, do: Callable[[str], None]) -> None:
        """Call it with a task's id whenever its container may have changed."""
        self._on_change.append(do)

    async def run(self) -> None:
        """Connect, follow, and connect again, until cancelled."""
        try:
            while True:
                try:
                    await self._follow()
                except ExecutorError as error:
                    self._lose(error)
                except PARSE_ERRORS as error:
                    self._lose(TemporaryError(describe_invalid_response(error)))
                await self._clock.sleep(self._backoff.next())
        finally:
            self._pool.shutdown(wait=False, cancel_futures=True)

    async def wait_connected(self) -> None:
        """Return when the engine answers; raises TemporaryError when it does not."""
        try:
            async with time_limit(_CONNECT_SECONDS):
                await self._tried.wait()
        except TimeoutError:
            self._reason = "no answer in time"
        self._connection()

    async def call(self, do: Callable[[APIClient], _T]) -> _T:
        """What the engine answers; raises the errors of ../errors.py."""
        await self.wait_connected()
        with self._named():
            return await self._in_thread(partial(do, self._connection()))

    async def stream(
        self, method: str, path: str, params: Mapping[str, Any], headers: Mapping[str, str] | None
    ) -> AsyncGenerator[bytes, None]:
        """A body that comes in pieces; raises as `call` does."""
        await self.wait_connected()
        body = stream.read_chunks(partial(_open, self._connection(), method, path, params, headers))
        with self._named():
            try:
                async with contextlib.aclosing(body):
                    async for piece in body:
                        yield piece
            except ENGINE_ERRORS as error:
                raise translate(error) from error

    async def inspect(self, name: str) -> dict[str, Any]:
        """All that the engine knows of a container; raises GoneError where it has none."""
        return dict(await self.call(lambda client: client.inspect_container(name)))

    async def state(self, name: str) -> ContainerState:
        """The container's state; raises GoneError where it does not exist."""
        found = await self.inspect(name)
        try:
            return state.read(found)
        except PARSE_ERRORS as error:
            raise TemporaryError(describe_invalid_response(error)) from error

    def was_signalled(self, task_id: str) -> bool:
        """Whether its container was sent a signal since this was asked last; then forget that."""
        was = task_id in self._signalled
        self._signalled.discard(task_id)
        return was

    async def was_stopped_by_engine(self, ended: ContainerState) -> bool:
        """Whether its engine ended it, by stopping itself; raises TemporaryError while it stops.

        On connections that stand an engine answers to the last, but it takes no new one: so a new
        one is asked, and answers from the engine's next life.
        """
        began = await self._in_thread(partial(_began, self.address, self.info, self.api_version))
        return began is not None and ended.started < began

    async def wait(
        self, name: str, task_id: str, until: Callable[[ContainerState], bool]
    ) -> ContainerState:
        """Its state, as soon as that is so; raises GoneError when it is not there any more."""
        with self.watch(task_id) as changed:
            while True:
                changed.clear()
                found = await self.state(name)
                if until(found):
                    return found
                await changed.wait()

    @contextlib.contextmanager
    def watch(self, task_id: str) -> Iterator[asyncio.Event]:
        """An event that is set whenever the task's container may have changed."""
        changed = asyncio.Event()
        watchers = self._watchers.setdefault(task_id, set())
        watchers.add(changed)
        try:
            yield changed
        finally:
            watchers.discard(changed)
            if not watchers and self._watchers.get(task_id) is watchers:
                del self._watchers[task_id]

    def _connection(self) -> APIClient:
        if self._client is None:
            raise self._no_answer(self._reason)
        return self._client

    @contextlib.contextmanager
    def _named(self) -> Iterator[None]:
        """Say which engine is gone, where a call notices it first."""
        try:
            yield
        except EngineUnreachableError as error:
            raise self._no_answer(str(error)) from error

    def _no_answer(self, reason: str) -> TemporaryError:
        return TemporaryError(f"no answer from the Docker engine {self.address}: {reason}")

    async def _in_thread(self, do: Callable[[], _T]) -> _T:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._pool, do)
        except ENGINE_ERRORS as error:
            raise translate(error) from error

    async def _follow(self) -> None:
        """Connect, and tell of all changes until the connection is lost; raises TemporaryError."""
        client = await self._in_thread(partial(connect, self.address))
        try:
            self.info = await self._in_thread(client.info)
            self.api_version = client.api_version
            await self._keep_fresh(client)
        except BaseExceptionGroup as errors:
            raise _first(errors) from errors
        finally:
            self._client = None
            client.close()

    async def _keep_fresh(self, client: APIClient) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_events(client))
            self._seen = await self._look(client) or {}
            self._find(client)
            while True:
                await self._clock.sleep(_LOOK_SECONDS)
                self._compare(await self._look(client))

    def _find(self, client: APIClient) -> None:
        log.info(
            "connected to a Docker engine",
            extra=fields(engine=self.address, version=self.info.get("ServerVersion", "")),
        )
        self._client = client
        self._tried.set()
        self._backoff.reset()
        self._wake_all()
        for do in self._on_connect:
            do()

    def _lose(self, error: ExecutorError) -> None:
        if self._client is not None or not self._tried.is_set() or self._reason != str(error):
            log.warning(
                "Docker engine does not answer", extra=fields(engine=self.address, reason=error)
            )
        self._reason = str(error)
        self._tried.set()

    async def _follow_events(self, client: APIClient) -> None:
        """A little of the past comes with them: what happened while we were on our way here."""
        params = {
            "since": str(int(self._clock.now()) - 2),
            "filters": json.dumps(
                {"type": ["container"], "label": [TASK_LABEL], "event": list(_EVENTS)}
            ),
        }
        body = stream.read_chunks(partial(_open, client, "GET", "/events", params, None))
        try:
            async for event in stream.json_lines(body):
                task_id = event["Actor"]["Attributes"].get(TASK_ID_LABEL, "")
                if event["Action"] == "kill" and task_id in self._watchers:
                    self._signalled.add(task_id)
                self._wake(task_id)
        except ENGINE_ERRORS as error:
            raise translate(error) from error
        raise TemporaryError("it closed the connection")

    async def _look(self, client: APIClient) -> dict[str, str] | None:
        """Every task's container in a word or two, by the task's id.

        None where the engine cannot tell: one broken container is enough for that, and each of the
        others can still be asked for.
        """
        try:
            found = await self._in_thread(
                partial(client.containers, all=True, filters={"label": [TASK_LABEL]})
            )
        except TemporaryError:
            raise
        except ExecutorError as error:
            log.warning(
                "Docker engine cannot list its containers",
                extra=fields(engine=self.address, reason=error),
            )
            return None
        return {
            each["Labels"].get(TASK_ID_LABEL, ""): f"{each['State']} {_health(each['Status'])}"
            for each in found
        }

    def _compare(self, seen: dict[str, str] | None) -> None:
        if seen is None:
            self._wake_all()
            return
        before, self._seen = self._seen, seen
        for task_id in before.keys() | seen.keys():
            if before.get(task_id) != seen.get(task_id):
                self._wake(task_id)

    def _wake(self, task_id: str) -> None:
        for changed in self._watchers.get(task_id, ()):
            changed.set()
        for do in self._on_change:
            do(task_id)

    def _wake_all(self) -> None:
        for task_id in self._watchers:
            self._wake(task_id)


def connect(address: str, timeout: int = _CALL_SECONDS, version: str = "") -> APIClient:
    """In a thread: it asks the engine for its version, where that is not given.

    `timeout` is that of a call, in seconds.

    A proxy is for registries, not for the engine. The SDK's clients can only be set so once they
    are made, and one made with the version `auto` has asked by then: so it is asked here.
    """
    if address.startswith("unix://"):
        _knock(address.removeprefix("unix://"))
    tls = kwargs_from_env().get("tls") if address.startswith("tcp://") else None
    make = partial(
        APIClient, base_url=address, timeout=timeout, tls=tls or False, max_pool_size=_THREADS * 2
    )
    if not version:
        with contextlib.closing(make(version=DEFAULT_DOCKER_API_VERSION)) as asking:
            asking.trust_env = False
            version = asking.version(api_version=False)["ApiVersion"]
    client = make(version=version)
    client.trust_env = False
    return client


def _began(address: str, info: Mapping[str, Any], version: str) -> Timestamp | None:
    with contextlib.closing(connect(address, version=version)) as client:
        return lifetime.start_time(client, address, info)


def _knock(path: str) -> None:
    """Whether anyone listens there, in plain words: the SDK wraps them, and leaks its socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as visitor:
        visitor.settimeout(_KNOCK_SECONDS)
        visitor.connect(path)


def _open(
    client: APIClient,
    method: str,
    path: str,
    params: Mapping[str, Any],
    headers: Mapping[str, str] | None,
) -> Response:
    """Start a request whose body has no end. Blocks."""
    response = client.request(
        method,
        f"{client.base_url}/v{client.api_version}{path}",
        params=dict(params),
        headers=dict(headers or {}),
        stream=True,
        timeout=(_CALL_SECONDS, None),
    )
    try:
        response.raise_for_status()
    except HTTPError as error:
        raise create_api_error_from_http_exception(error) from error
    return response


def _health(status: str) -> str:
    found = _HEALTH.search(status)
    return found[1] if found else ""


def _first(errors: BaseExceptionGroup) -> BaseException:
    """The first that says what happened."""
    found: BaseException = errors
    while isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    return found
