"""The XML-RPC client for the supervisord plugin.

Calls are made sequentially from one thread, because supervisord serves them sequentially. Requests
that arrive during a call are combined into the next one.
"""

import asyncio
import http.client
import json
import xmlrpc.client
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice
from typing import Any, Final, NoReturn

from swarmd.rpc.unix_http import UnixTransport
from swarmd.system import versions
from workers.agent.executors.errors import ExecutorError, GoneError, TemporaryError
from workers.agent.executors.supervisor.messages import (
    Changes,
    HostInfo,
    PluginInfo,
    ProgramSettings,
)

TIMEOUT: Final = 10.0  # Seconds. A healthy supervisord responds in milliseconds.
_MAX_BATCH_SIZE: Final = 200  # Occupies supervisord's only thread for a few milliseconds.
_UNKNOWN_METHOD: Final = 1
_SHUTDOWN_STATE: Final = 6


class UnreachableError(TemporaryError):
    """supervisord is not responding."""


class NotListeningError(UnreachableError):
    """Nothing listens at the address, in contrast to a supervisord that is hung."""


class HungError(UnreachableError):
    """supervisord listens, but does not respond."""


class NoPluginError(TemporaryError):
    """supervisord is running but has no `swarmd` namespace."""


class OutdatedPluginError(TemporaryError):
    """supervisord has to restart, because its plugin is too old."""


class ShuttingDownError(TemporaryError):
    """supervisord is shutting down or reloading."""


class SupervisorClient:
    """A client for the supervisord at a server URL: unix:///path or http://host:port."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="supervisord")
        self._proxy = _proxy(url)
        self._is_closed = False
        self._add = _Batch(partial(self._call_batch, "addTasks"))
        self._by_id = {
            method: _Batch(partial(self._call_batch, method))
            for method in ("startTasks", "stopTasks", "killTasks", "removeTasks")
        }

    async def info(self) -> HostInfo:
        """Return information about supervisord. Raise UnreachableError or NoPluginError."""
        return HostInfo.from_json(await self.call("swarmd.getInfo"))

    async def plugin(self) -> PluginInfo:
        """Return the plugin's version and settings. Raise OutdatedPluginError or NoPluginError."""
        try:
            plugin = PluginInfo.from_json(await self.call("swarmd.getPlugin"))
        except NoPluginError:
            await self.info()  # Only 0.1.0 lacks getPlugin. Its tasks must not be overlooked.
            plugin = PluginInfo("0.1.0", frozenset())
        if problem := versions.plugin_problem(plugin.version):
            raise OutdatedPluginError(problem)
        return plugin

    async def changes(self, boot: str, number: int, notify_path: str) -> Changes:
        return Changes.from_json(await self.call("swarmd.getChanges", boot, number, notify_path))

    async def is_shutting_down(self, boot: str) -> bool:
        """Return whether the given run of supervisord is shutting down or has been replaced."""
        try:
            # The plugin refuses it during shutdown.
            await self._call_batch("startTasks", [])
        except ShuttingDownError:
            return True
        return (await self.info()).boot != boot

    async def add(self, settings: ProgramSettings) -> None:
        await self._add.submit(settings.to_dict())

    async def start(self, task_id: str) -> None:
        """Start a task. Like `stop` and `kill`, raise GoneError if the task is unknown."""
        await self._by_id["startTasks"].submit(task_id)

    async def stop(self, task_id: str) -> None:
        await self._by_id["stopTasks"].submit(task_id)

    async def kill(self, task_id: str) -> None:
        await self._by_id["killTasks"].submit(task_id)

    async def remove(self, task_id: str) -> None:
        await self._by_id["removeTasks"].submit(task_id)

    async def call(self, method: str, *params: Any) -> Any:
        """Call a method in any namespace. All failures are raised as ExecutorError."""
        if self._is_closed:
            raise UnreachableError(f"the connection to supervisord at {self.url} was closed")
        return await self._send(method, params)

    def close(self) -> None:
        self._is_closed = True
        self._thread.submit(self._proxy("close"))
        self._thread.shutdown(wait=False)

    async def _call_batch(self, method: str, items: list[Any]) -> dict[str, str]:
        failed: dict[str, str] = json.loads(await self.call(f"swarmd.{method}", json.dumps(items)))
        return failed

    async def _send(self, method: str, params: tuple[Any, ...]) -> Any:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._thread, self._call, method, params)

    def _call(self, method: str, params: tuple[Any, ...]) -> Any:
        try:
            return getattr(self._proxy, method)(*params)
        except xmlrpc.client.Fault as fault:
            _raise_for_fault(fault, self.url)
        except (OSError, http.client.HTTPException, xmlrpc.client.ProtocolError) as error:
            self._proxy("close")()
            if isinstance(error, TimeoutError | BlockingIOError):  # or its backlog is full
                raise HungError(f"supervisord at {self.url} does not respond") from error
            is_absent = isinstance(
                error, FileNotFoundError | NotADirectoryError | ConnectionRefusedError
            )
            kind = NotListeningError if is_absent else UnreachableError
            raise kind(f"cannot reach supervisord at {self.url}: {error}") from error


class _Batch:
    """A queue that combines requests. The first waiting caller sends the batch for all."""

    def __init__(self, send: Callable[[list[Any]], Awaitable[dict[str, str]]]) -> None:
        self._send = send
        self._send_lock = asyncio.Lock()
        # Errors are results, because asyncio logs an exception that a cancelled caller never reads.
        self._pending: dict[asyncio.Future[ExecutorError | None], Any] = {}

    async def submit(self, item: Any) -> None:
        future: asyncio.Future[ExecutorError | None] = asyncio.get_running_loop().create_future()
        self._pending[future] = item
        try:
            async with self._send_lock:
                while not future.done():
                    await self._send_batch()
        finally:  # Sent later, a cancelled request could affect another run with the same task ID.
            self._pending.pop(future, None)
        if error := future.result():
            raise error

    async def _send_batch(self) -> None:
        """Send the oldest requests. If this is cancelled, the next caller sends them again."""
        batch = dict(islice(self._pending.items(), _MAX_BATCH_SIZE))
        try:
            failed = await self._send(list(batch.values()))
        except ExecutorError as error:
            for future in batch:
                future.set_result(type(error)(str(error)))
        else:
            for future, item in batch.items():
                failure = failed.get(item if isinstance(item, str) else item["id"])
                future.set_result(None if failure is None else GoneError(f"supervisord: {failure}"))
        for future in batch:
            self._pending.pop(future, None)


def _raise_for_fault(fault: xmlrpc.client.Fault, url: str) -> NoReturn:
    if fault.faultCode == _UNKNOWN_METHOD:
        raise NoPluginError(f"the supervisord at {url} has no [rpcinterface:swarmd]") from fault
    if fault.faultCode == _SHUTDOWN_STATE:
        raise ShuttingDownError("supervisord is shutting down") from fault
    raise TemporaryError(f"supervisord: {fault.faultString}") from fault


def _proxy(url: str) -> xmlrpc.client.ServerProxy:
    if url.startswith("unix://"):
        transport = UnixTransport(url.removeprefix("unix://"), TIMEOUT)
        return xmlrpc.client.ServerProxy("http://localhost", transport=transport)
    return xmlrpc.client.ServerProxy(url)
