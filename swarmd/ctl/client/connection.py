"""A command's way to the control socket, and errors as one line.

@click.command()
@with_control
async def ls(control: Control, quiet: bool) -> None:
    reply = await control.ListNodes(api.ListNodesRequest())
"""

import functools
import importlib
import signal
from collections.abc import Callable, Coroutine
from typing import Any, Final, cast

import click

from swarmd.ctl.output.table import printable_text
from swarmd.ctl.settings import Settings
from swarmd.errors import ExitStatus, SwarmError
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.lists import call_with_retry, get_status_name

TYPE_CHECKING = False  # gRPC is imported by those that call: many commands end before
if TYPE_CHECKING:
    from grpc import aio

CALL_TIMEOUT_SECONDS: Final = 30.0
# The others have streams.
_TIMED: Final = ("api", "pages", "ca", "condition", "explain", "governor", "journal")
STUBS: Final = {
    "api": ("control", "ControlStub"),
    "backup": ("backup", "BackupStub"),
    "ca": ("ca", "CAStub"),
    "condition": ("condition", "ConditionStub"),
    "explain": ("explain", "ExplainStub"),
    "governor": ("governor", "GovernorStub"),
    "journal": ("journal", "JournalStub"),
    "logs": ("logbroker", "LogsStub"),
    "pages": ("pages", "PagesStub"),
    "watch": ("watch", "WatchStub"),
}


class _Timed:
    """A stub whose calls end, and take an answer of any size.

    A manager that hangs must not hang its user too.
    """

    def __init__(self, stub: Any, *, streams: bool = False) -> None:
        self._stub = stub
        self._streams = streams  # its answers come one after another

    def __getattr__(self, method: str) -> Any:
        call = getattr(self._stub, method)
        timed = functools.partial(call, timeout=CALL_TIMEOUT_SECONDS, metadata=(NO_RECEIVE_LIMIT,))
        reads = method.startswith(("Get", "List")) and not self._streams
        return functools.partial(call_with_retry, timed) if reads else timed


class Control:
    """The APIs of one manager, over its control socket; streams have no deadline.

    `control.api.ListNodes(…)`, `control.watch.Watch(…)`: each of STUBS is imported when it is used
    first. grpcio's stubs have no useful static type for an async channel.
    """

    def __init__(self, channel: "aio.Channel", settings: Settings) -> None:
        self.settings = settings
        self._channel = channel

    def __getattr__(self, name: str) -> Any:
        if name not in STUBS:
            raise AttributeError(name)
        proto, stub = STUBS[name]
        module = importlib.import_module(f"swarmd.api.protos.{proto}_pb2_grpc")
        made = getattr(module, stub)(self._channel)
        found = _Timed(made, streams=name == "pages") if name in _TIMED else made
        setattr(self, name, found)
        return found


def with_control(
    command: Callable[..., Coroutine[Any, Any, int | None]],
) -> Callable[..., None]:
    """Give an async command its `Control`; it may return an exit status."""

    def call(settings: Settings, *arguments: Any, **options: Any) -> int | None:
        import asyncio  # noqa: PLC0415

        return asyncio.run(_call(command, settings, arguments, options))

    return with_settings(functools.update_wrapper(call, command))


def with_settings(command: Callable[..., int | None]) -> Callable[..., None]:
    """Give a command its `Settings`, and tell its errors in one line."""

    @click.pass_context
    @functools.wraps(command)
    def run(ctx: click.Context, *arguments: Any, **options: Any) -> None:
        settings = ctx.find_object(Settings) or Settings()
        if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:  # as __main__ leaves it
            signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            status = command(settings, *arguments, **options)
        except SwarmError as error:
            raise click.ClickException(printable_text(str(error))) from error
        except ValueError as error:
            if not (reason := describe_protobuf_error(error)):
                raise
            raise click.ClickException(reason) from error
        except KeyboardInterrupt:
            raise SystemExit(ExitStatus.INTERRUPTED) from None
        except Exception as error:
            if not get_status_name(error):
                raise
            from swarmd.rpc.errors import from_rpc_error  # noqa: PLC0415

            said = from_rpc_error(cast("aio.AioRpcError", error))
            raise click.ClickException(printable_text(str(said))) from error
        if status:
            raise SystemExit(status)

    return run


def describe_protobuf_error(error: ValueError) -> str:
    """What was typed that no field of the API can hold, by protobuf's own error; else nothing."""
    if isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8":
        return f"{error.object!r} is not UTF-8 text"
    _, found, number = str(error).partition("Value out of range: ")
    return f"{number} is no number that can be meant here: it is too large" if found else ""


async def _call(
    command: Callable[..., Coroutine[Any, Any, int | None]],
    settings: Settings,
    arguments: tuple[Any, ...],
    options: dict[str, Any],
) -> int | None:
    from swarmd.rpc.control_socket import dial_control  # noqa: PLC0415

    async with await dial_control(settings.socket) as channel:
        return await command(Control(channel, settings), *arguments, **options)
