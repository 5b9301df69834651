"""`swarmctl dial-stdio`, which connects an SSH session to one of this manager's APIs.

    swarmctl dial-stdio [--socket PATH] control|engine|dashboard

The first line of output is `MARKER ok ADDRESS` or `MARKER error MESSAGE`. Without an API, this is a
forced command: it serves the request in SSH_ORIGINAL_COMMAND, which may also be the Docker CLI's,
but only for the node at PATH.

Every remote command waits for this module, so it must not import Click or gRPC.
"""

import contextlib
import json
import os
import shlex
import socket
import sys
import threading
from pathlib import Path
from typing import Final

from swarmd.config import ENGINE_API_SOCKET, user_socket
from swarmd.errors import InvalidArgumentError
from swarmd.state import selection

MARKER: Final = "swarmd-dial-stdio/1"
CONTROL, ENGINE, DASHBOARD = _APIS = ("control", "engine", "dashboard")
_CHUNK_BYTES: Final = 256 << 10
_USAGE: Final = f"usage: swarmctl dial-stdio [--socket PATH] {'|'.join(_APIS)}"


class DialError(Exception):
    """The request is invalid, or its API is unavailable."""


def main(arguments: list[str]) -> int:
    """Serve one connection on standard input and output, and return the exit status."""
    original = os.environ.get("SSH_ORIGINAL_COMMAND", "")
    greets = True
    try:
        path, api = _parse_arguments(arguments)
        path = path or os.environ.get("SWARM_SOCKET") or selection.select().socket
        control = Path(path.removeprefix("unix:")).absolute()
        if not api:
            greets = original.startswith("swarmctl dial-stdio ")
            api = _parse_original(original, control)
        connection, address = _dial(api, control, needs_manager=greets)
    except (DialError, InvalidArgumentError) as error:
        if greets:
            sys.stdout.write(f"{MARKER} error {error}\n")
        else:
            sys.stderr.write(f"Error: {error}\n")
        return 1
    if greets:
        os.write(sys.stdout.fileno(), os.fsencode(f"{MARKER} ok {address}\n"))
    threading.Thread(target=send_all, args=(sys.stdin.fileno(), connection), daemon=True).start()
    copy(connection.fileno(), sys.stdout.fileno())
    return 0


def copy(source: int, target: int) -> None:
    """Copy between blocking descriptors until the source ends or either one fails."""
    with contextlib.suppress(OSError):
        while data := memoryview(os.read(source, _CHUNK_BYTES)):
            while data:
                data = data[os.write(target, data) :]


def send_all(source: int, target: socket.socket) -> None:
    """Copy to a socket, and pass on the end of the input."""
    copy(source, target.fileno())
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def _parse_arguments(arguments: list[str]) -> tuple[str, str]:
    """Return the socket path and the API, each of which may be empty."""
    path = ""
    if arguments[:1] == ["--socket"] and arguments[1:]:
        _, path, *arguments = arguments
    if arguments not in ([], *([api] for api in _APIS)):
        raise DialError(_USAGE)
    return path, "".join(arguments)


def _parse_original(command: str, control: Path) -> str:
    """Return the API that the client of a forced command requests."""
    try:
        words = shlex.split(command)
    except ValueError:
        words = []
    engine = control.with_name(ENGINE_API_SOCKET)
    api, allowed = ENGINE, [engine, user_socket(engine)]
    match words:
        case ["swarmctl", "dial-stdio", *arguments]:
            path, api = _parse_arguments(arguments)
            allowed = [control]
        case ["docker", "system", "dial-stdio"]:
            path = ""
        case ["docker", "--host", url, "system", "dial-stdio"]:
            path = url.removeprefix("unix://")
        case ["docker", option, "system", "dial-stdio"] if option.startswith("--host="):
            path = option.removeprefix("--host=").removeprefix("unix://")
        case _:
            raise DialError(
                "this SSH key only runs `swarmctl dial-stdio`: connect with `swarmctl --host"
                " ssh://...` or DOCKER_HOST=ssh://..."
            )
    if not api:
        raise DialError(_USAGE)
    # The client's path is only compared, never opened. /var/run is usually a link to /run.
    if path and Path(path) not in (*allowed, *(known.resolve() for known in allowed)):
        raise DialError(
            f"this SSH key cannot use {path!r}: remove the path from the ssh:// address"
        )
    return api


def _dial(api: str, control: Path, *, needs_manager: bool) -> tuple[socket.socket, str]:
    """Return a connection to the API, and its address."""
    engine = control.with_name(ENGINE_API_SOCKET)
    if needs_manager and not os.path.exists(control) and os.path.exists(engine):  # noqa: PTH110 - never raises
        # A manager that is starting or restarting has no control socket either.
        raise DialError("swarmd is starting there, or runs as a worker")
    connection, address = _connect(control if api == CONTROL else engine)
    if api != DASHBOARD:
        return connection, address
    connection.close()
    port = _find_dashboard_port(address)
    try:
        return socket.create_connection(("127.0.0.1", port)), str(port)
    except OSError as error:
        raise DialError(f"cannot connect to the dashboard: {error.strerror}") from error


def _connect(path: Path) -> tuple[socket.socket, str]:
    """Connect to the socket or, if this user may not, to its user socket."""
    connection = socket.socket(socket.AF_UNIX)
    for candidate in map(str, (path, user_socket(path))):
        try:
            connection.connect(candidate)
        except OSError as error:
            if candidate == str(path) and not isinstance(error, PermissionError):
                raise DialError(
                    f"cannot connect to swarmd at {path} ({error.strerror or error}): check"
                    " `swarmd status` on that host"
                ) from error
        else:
            return connection, candidate
    user = os.environ.get("USER", "USER")
    raise DialError(
        f"permission denied for {path}: an admin must run `swarmctl role grant ROLE --user {user}`"
    )


def _find_dashboard_port(engine: str) -> int:
    """Ask the node for the port, so that the client cannot choose it."""
    from http.client import HTTPException  # noqa: PLC0415 - deferred for startup time

    from swarmd.rpc.unix_http import UnixConnection  # noqa: PLC0415

    try:
        with contextlib.closing(UnixConnection(engine)) as connection:
            connection.request("GET", "/swarmd/pages")
            result = json.load(connection.getresponse())
    except (OSError, ValueError, HTTPException) as error:
        raise DialError(f"cannot find the dashboard: {error}") from error
    if "Port" not in result:
        raise DialError(result.get("message", "cannot find the dashboard"))
    return int(result["Port"])
