"""Call the manager with lines of JSON. See `swarmd.rpc.json_calls`."""

import contextlib
import json
import signal
import socket
from collections.abc import Callable, Iterator
from typing import Any, Final

import click

from swarmd.ctl.json_base import Fields
from swarmd.ctl.json_messages import ListProgramsResponse
from swarmd.ctl.output.table import printable_text
from swarmd.ctl.settings import Settings, current_settings
from swarmd.errors import ExitStatus, Status, SwarmError, UnavailableError, UnknownNameError
from swarmd.rpc import local_socket
from swarmd.rpc.unsupported import missing_call_error

_TIMEOUT_SECONDS: Final = 30.0
_COMPLETION_SECONDS: Final = 2.0
_ERRORS: Final = {Status.UNAVAILABLE: UnavailableError, Status.NOT_FOUND: UnknownNameError}


class Manager:
    """A connection that is opened by the first call, and again after an error."""

    def __init__(self, path: str, seconds: float = _TIMEOUT_SECONDS) -> None:
        self._path = path
        self._seconds = seconds
        self._socket: socket.socket | None = None
        self._has_answered = False

    def call(self, method: str, **request: Any) -> Fields:
        """Call a method such as Programs/ListPrograms, or raise SwarmError."""
        fields = {"method": f"/swarmd.v1.{method}", "request": request}
        line = self._exchange(
            json.dumps(fields | {"author": local_socket.invoking_user()}).encode()
        )
        if not (line.startswith(b"{") and line.endswith(b"\n")):
            self.close()
            if self._has_answered or line.startswith(b"{"):
                raise UnavailableError("the connection to swarmd was lost")
            raise missing_call_error(method)  # It has expected a TLS handshake.
        self._has_answered, answer = True, json.loads(line)
        if "error" in answer:
            error = _ERRORS.get(answer["status"], SwarmError)(answer["error"])
            error.status = Status(answer["status"])
            raise error
        response: Fields = answer["response"]
        return response

    def _exchange(self, line: bytes) -> bytes:
        if self._socket is None:
            self._socket = local_socket.connect(self._path, self._seconds)
        try:
            with contextlib.suppress(BrokenPipeError):  # the answer has the reason
                self._socket.sendall(line + b"\n")
            with self._socket.makefile("rb") as file:
                return file.readline()
        except OSError as error:
            self.close()
            reason = error.strerror or f"timed out after {self._seconds:g} s"
            raise UnavailableError(f"swarmd is not responding: {reason}") from error

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None


@contextlib.contextmanager
def connect(settings: Settings, batch_seconds: float = 0) -> Iterator[Manager]:
    """Yield the selected manager. With `batch_seconds`, ssh never prompts."""
    with contextlib.ExitStack() as stack:
        path = settings.socket
        if settings.hosts:
            from swarmd.ctl.remote.dial_stdio import CONTROL  # noqa: PLC0415 - slow to import
            from swarmd.ctl.remote.relay import Relay  # noqa: PLC0415

            relay = stack.enter_context(Relay(settings.hosts, CONTROL, batch_seconds))
            relay.ready.result()
            path = relay.path
        manager = Manager(path, batch_seconds or _TIMEOUT_SECONDS)
        yield stack.enter_context(contextlib.closing(manager))


@contextlib.contextmanager
def reporting_errors() -> Iterator[None]:
    """Report expected errors and Ctrl+C without a traceback."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:  # set by __main__ during imports
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    except SwarmError as error:
        raise click.ClickException(printable_text(str(error))) from error
    except KeyboardInterrupt:
        raise SystemExit(ExitStatus.INTERRUPTED) from None


def complete_names(ctx: click.Context, _: click.Parameter, prefix: str) -> list[str]:
    """Complete the names of stacks and services, and after a dot those of replicas."""
    try:
        with connect(current_settings(ctx), _COMPLETION_SECONDS) as manager:
            programs = ListProgramsResponse(manager.call("Programs/ListPrograms")).programs
    except (SwarmError, OSError, click.ClickException):
        return []  # an error cannot be displayed
    names = {program.stack for program in programs}
    for program in programs:
        state = program.state
        own = {state.name}
        if prefix and ctx.info_name != "rm":
            own.add(state.name.removeprefix(f"{program.stack}_"))
        if (base := prefix.rpartition(".")[0]) in own:
            own = {f"{base}.{number + 1}" for number in range(state.desired)}
        names |= own
    return sorted(name for name in names if name and name.startswith(prefix))


def names_argument(
    metavar: str = "[NAME]...",
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return the decorator of an argument with names, which is optional if it has brackets."""
    return click.argument(
        "names",
        metavar=metavar,
        nargs=-1,
        required=metavar[0] != "[",
        shell_complete=complete_names,
    )
