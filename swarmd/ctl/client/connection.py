"""Connection handling and error reporting for commands that use the control socket.

Decorate an async command with `with_control` to receive a connected `Control` as its first
argument.
"""

import contextlib
import functools
import importlib
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Final, cast

import click

from swarmd.ctl.json_client import reporting_errors
from swarmd.ctl.output.table import printable_text
from swarmd.ctl.settings import Settings, current_settings
from swarmd.errors import NotFoundError, SwarmError
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.lists import call_with_retry, get_status_name
from swarmd.rpc.local_socket import invoking_user

TYPE_CHECKING = False  # gRPC is imported on connection, which many commands never need
if TYPE_CHECKING:
    from grpc import aio

    from swarmd.ctl.remote.relay import Relay

CALL_TIMEOUT_SECONDS: Final = 30.0
# The other stubs have long-lived streams.
_STUBS_WITH_TIMEOUT: Final = (
    "access",
    "alerts",
    "api",
    "pages",
    "ca",
    "cluster_settings",
    "condition",
    "data",
    "deployments",
    "explain",
    "governor",
    "maintenance",
    "journal",
    "node_loss",
    "programs",
    "proxy",
    "releases",
    "remote_port",
)
STUBS: Final = {
    "access": ("access", "AccessStub"),
    "alerts": ("alerts", "AlertsStub"),
    "api": ("control", "ControlStub"),
    "artifacts": ("artifacts", "ArtifactsStub"),
    "backup": ("backup", "BackupStub"),
    "ca": ("ca", "CAStub"),
    "cluster_settings": ("settings", "SettingsStub"),
    "condition": ("condition", "ConditionStub"),
    "data": ("data", "DataStub"),
    "deployments": ("deployments", "DeploymentsStub"),
    "explain": ("explain", "ExplainStub"),
    "governor": ("governor", "GovernorStub"),
    "journal": ("journal", "JournalStub"),
    "logs": ("logbroker", "LogsStub"),
    "maintenance": ("maintenance", "MaintenanceStub"),
    "node_loss": ("node_loss", "NodeLossStub"),
    "one_off": ("exec", "OneOffTasksStub"),
    "pages": ("pages", "PagesStub"),
    "programs": ("programs", "ProgramsStub"),
    "proxy": ("proxy", "ProxyStub"),
    "releases": ("revisions", "ReleasesStub"),
    "remote_port": ("settings", "RemotePortStub"),
    "watch": ("watch", "WatchStub"),
}


class _TimeoutStub:
    """A stub wrapper that sets a timeout, accepts large responses and retries unary reads.

    The timeout prevents an unresponsive manager from blocking the command forever.
    """

    def __init__(
        self, stub: Any, get_origin: Callable[[], tuple[str, bytes]], *, streaming: bool = False
    ) -> None:
        self._stub = stub
        self._get_origin = get_origin
        self._streaming = streaming

    def __getattr__(self, method: str) -> Any:
        call = getattr(self._stub, method)
        origin = () if method.startswith(("Get", "List")) else (self._get_origin(),)
        call_with_timeout = functools.partial(
            call, timeout=CALL_TIMEOUT_SECONDS, metadata=(NO_RECEIVE_LIMIT, *origin)
        )
        is_read = method.startswith(("Get", "List")) and not self._streaming
        return (
            functools.partial(call_with_retry, call_with_timeout) if is_read else call_with_timeout
        )


class Control:
    """The gRPC stubs for a manager's control socket.

    Each key of `STUBS` is an attribute that is imported on first use, as in
    `control.api.ListNodes(...)`. Long-lived streams have no deadline. The attributes are untyped
    because grpcio's stubs have no useful static type for an async channel.
    """

    def __init__(self, channel: "aio.Channel", settings: Settings) -> None:
        self.settings = settings
        self.channel = channel
        self._token = os.urandom(8).hex()
        self.batch = ""
        """If set, the operations with this value form one revision of a stack."""

    async def call(self, method: str, request: Any, **options: Any) -> Any:
        """Call a method of the control API by name."""
        return await getattr(self.api, method)(request, **options)

    async def describe_error(self, error: SwarmError) -> str:
        """Return an error's message, with a suggestion if a service was not found."""
        from swarmd.ctl.client import suggestions  # noqa: PLC0415 - deferred for startup time

        return await suggestions.describe_error(self.pages, error)

    def _get_origin(self) -> tuple[str, bytes]:
        from swarmd.rpc import origin  # noqa: PLC0415 - deferred for startup time

        return origin.encode(invoking_user(), self._token, batch=self.batch)

    def __getattr__(self, name: str) -> Any:
        if name not in STUBS:
            raise AttributeError(name)
        proto, class_name = STUBS[name]
        module = importlib.import_module(f"swarmd.api.protos.{proto}_pb2_grpc")
        stub = getattr(module, class_name)(self.channel)
        if name in _STUBS_WITH_TIMEOUT:
            stub = _TimeoutStub(stub, self._get_origin, streaming=name == "pages")
        setattr(self, name, stub)
        return stub


def with_control(
    command: Callable[..., Coroutine[Any, Any, int | None]],
) -> Callable[..., None]:
    """Pass a connected `Control` to an async command, which may return an exit status."""

    def call(settings: Settings, *arguments: Any, **options: Any) -> int | None:
        async def run(relay: "Relay | None") -> int | None:
            async with connect(settings, relay) as control:
                try:
                    return await command(control, *arguments, **options)
                except NotFoundError as error:
                    raise SwarmError(await control.describe_error(error)) from error

        with start_relay(settings) as relay:  # ssh connects while the imports continue
            import asyncio  # noqa: PLC0415

            return asyncio.run(run(relay))

    return with_settings(functools.update_wrapper(call, command))


def with_settings(command: Callable[..., int | None]) -> Callable[..., None]:
    """Pass `Settings` to a command, and report expected errors without a traceback."""

    @click.pass_context
    @functools.wraps(command)
    def run(ctx: click.Context, *arguments: Any, **options: Any) -> None:
        with reporting_call_errors():
            status = command(current_settings(ctx), *arguments, **options)
        if status:
            raise SystemExit(status)

    return run


@contextlib.contextmanager
def reporting_call_errors() -> Iterator[None]:
    """Like `reporting_errors`, but also for the errors of gRPC and protobuf."""
    try:
        with reporting_errors():
            yield
    except ValueError as error:
        if not (reason := describe_protobuf_error(error)):
            raise
        raise click.ClickException(reason) from error
    except Exception as error:
        if not get_status_name(error):
            raise
        from swarmd.rpc.errors import from_rpc_error  # noqa: PLC0415

        swarm_error = from_rpc_error(cast("aio.AioRpcError", error))
        raise click.ClickException(printable_text(str(swarm_error))) from error


def describe_protobuf_error(error: ValueError) -> str:
    """Describe input that protobuf could not encode. Return an empty string for other errors."""
    if isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8":
        return f"{error.object!r} is not UTF-8 text"
    _, separator, number = str(error).partition("Value out of range: ")
    return f"number {number} is too large" if separator else ""


def start_relay(
    settings: Settings, batch_seconds: float = 0
) -> "contextlib.AbstractContextManager[Relay | None]":
    """Return the relay to the remote managers, or a placeholder if the manager is local."""
    if not settings.hosts:
        return contextlib.nullcontext()
    from swarmd.ctl.remote.dial_stdio import CONTROL  # noqa: PLC0415
    from swarmd.ctl.remote.relay import Relay  # noqa: PLC0415

    return Relay(settings.hosts, CONTROL, batch_seconds)


@contextlib.asynccontextmanager
async def connect(settings: Settings, relay: "Relay | None" = None) -> AsyncIterator[Control]:
    """Connect to the local manager, or through the result of `start_relay`."""
    if relay is None:
        from swarmd.rpc.control_socket import dial_control  # noqa: PLC0415

        async with await dial_control(settings.socket) as channel:
            yield Control(channel, settings)
    else:
        from swarmd.ctl.remote.channel import dial_relay  # noqa: PLC0415

        async with dial_relay(relay) as channel:
            yield Control(channel, settings._replace(socket=relay.path))
