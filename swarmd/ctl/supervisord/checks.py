"""Find what would fail on this host, or would exceed the rights of the old supervisord.

No check changes anything.
"""

import contextlib
import errno
import os
import shlex
import socket
import tempfile
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import psutil

from swarmd import api
from swarmd.api import supervisor_programs
from swarmd.api.networking.sockets import Address, TcpAddress, UnixAddress
from swarmd.api.runtime.host_tasks import DEFAULT_PATH
from swarmd.api.settings import options
from swarmd.ctl.supervisord import log_files, programs
from swarmd.ctl.supervisord.settings import EndpointSettings, find_user
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.system import log_paths
from swarmd.system.file_access import as_user
from swarmd.system.trusted_paths import UnsafePathError

_FIRST_USER_PORT: Final = 1024


class Checks:
    """Collects problems, so that one run reports all of them."""

    def __init__(self, settings: EndpointSettings) -> None:
        self._settings = settings
        self._owner = find_user(settings.owner)
        self._problems: dict[str, None] = {}
        self.warnings: list[str] = []

    @contextlib.contextmanager
    def about(self, subject: str) -> Iterator[None]:
        """Record an error of the block as a problem."""
        try:
            yield
        except (OSError, SwarmError, ValueError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            self._problems[f"{subject}: {reason}"] = None

    def conclude(self) -> None:
        """Raise FailedPreconditionError if there is any problem."""
        if self._problems:
            lines = "".join(f"\n  {problem}" for problem in self._problems)
            raise FailedPreconditionError(f"nothing was changed; correct this first:{lines}")

    def check_rights(self, specs: Iterable[api.ServiceSpec], listeners: Iterable[Any]) -> None:
        """Check what the node would do as root for the owner. Call it with the owner's rights."""
        for process in (item for pool in listeners for item in pool.process_configs):
            with self.about(process.name):
                self._require_owner(str(self._owner.uid if process.uid is None else process.uid))
        for spec in specs:
            name, values = _name(spec), options.of_service(spec)
            with self.about(name):
                self._require_owner(spec.task.container.user)
            for path in self._logs(spec) if self._owner.uid else ():
                with self.about(f"{name}: {self._settings.owner} cannot write to {path}"):
                    check_writable(path)
            for address in values.socket if self._owner.uid else ():
                with self.about(f"{name}: {self._settings.owner} cannot listen on {address}"):
                    if isinstance(address, UnixAddress):
                        self._check_socket_file(Path(address.path))
                    elif address.port < _FIRST_USER_PORT:
                        raise SwarmError("only root can use this port")

    def _check_socket_file(self, path: Path) -> None:
        if str(path).startswith(("/proc/", "/dev/fd/", "/dev/std")):
            raise SwarmError("this path means something else to each process")
        tempfile.TemporaryFile(dir=path.parent).close()

    def _require_owner(self, user: str) -> None:
        if self._owner.uid not in (0, find_user(user).uid):
            raise SwarmError(
                f"a supervisord that runs as {self._settings.owner} cannot switch to user {user}"
            )

    def _logs(self, spec: api.ServiceSpec) -> list[str]:
        """Return the log paths, except in the directory that the deployment creates."""
        default = log_files.default_directory(self._settings)
        is_created = default == Path(self._settings.log_directory)
        members = programs.members(spec, minimum=1)  # an operator can scale it up
        paths = (path for member in members for path in member.logs.values())
        return [
            path
            for path in dict.fromkeys(paths)
            if not (is_created and Path(path).parent == default)
        ]

    def check_program(self, spec: api.ServiceSpec) -> None:
        """Check a program's user, directory, executable and logs."""
        name, user = _name(spec), spec.task.container.user
        with self.about(name):
            account = find_user(user)
            for member in programs.members(spec):
                path = member.environment.get("PATH", DEFAULT_PATH)
                self._check_command(name, user, member.argv, member.container.dir, path)
            for path in self._logs(spec):
                with self.about(f"{name}: cannot write to {path}"):
                    Path(path).parent.stat()  # `locate` would create it behind a user's link
                    is_plain = account.uid and not options.of_service(spec).sandbox
                    try:
                        place = log_paths.locate(path, account if is_plain else None, create=False)
                    except UnsafePathError as error:
                        self.warnings.append(f"{name}: {log_paths.describe_fallback(path, error)}")
                        continue
                    try:
                        check_writable(f"/proc/self/fd/{place.directory}/{place.name}")
                    finally:
                        os.close(place.directory)

    def check_listener(self, process: Any) -> None:
        settings = self._settings
        with self.about(process.name):
            self._check_command(
                process.name,
                settings.owner if process.uid is None else str(process.uid),
                shlex.split(process.command) or [""],
                str(Path(settings.directory, process.directory or "")),
                (settings.variables | process.environment)["PATH"],
            )

    def _check_command(
        self, name: str, user: str, argv: Sequence[str], directory: str, search_path: str
    ) -> None:
        with as_user(self._owner if self._owner.uid else find_user(user)):
            with self.about(f"{name}: {user} cannot enter directory={directory}"):
                os.stat(f"{directory}/.")  # noqa: PTH116 - Path would drop the dot
            places = [directory] if "/" in argv[0] else search_path.split(":")
            files = filter(os.path.isfile, (Path(place, argv[0]) for place in places))
            with self.about(f"{name}: {user} cannot run {argv[0]}"):
                if not any(os.access(file, os.X_OK, effective_ids=True) for file in files):
                    where = "" if "/" in argv[0] else f" in {search_path}"
                    raise SwarmError(f"there is no such executable{where}")

    def check_address(self, name: str, address: Address, held: Collection[str | int]) -> None:
        """Check that an address is free, or is among the `held` paths and ports."""
        with self.about(f"{name}: cannot listen on {address}"):
            if isinstance(address, UnixAddress):
                with self._settings.as_owner():
                    self._check_socket_file(Path(address.path))
                path = Path(address.path)
                if path.exists() and not path.is_socket():
                    raise SwarmError("another file has that name")
                if key(address) not in held and is_listening(address):
                    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            elif address.port not in held:
                family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
                with socket.socket(family) as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind((address.host, address.port))


def _name(spec: api.ServiceSpec) -> str:
    identity = supervisor_programs.identify(spec.annotations)
    return identity.program if identity else spec.annotations.name


def check_writable(path: str) -> None:
    """Raise OSError unless this thread can append to a log file, or create it."""
    try:
        log_paths.check_file(os.lstat(path))
    except FileNotFoundError:
        tempfile.TemporaryFile(dir=Path(path).parent).close()
    else:
        os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NONBLOCK | os.O_NOFOLLOW))


def server_address(server: dict[str, Any]) -> Address:
    if "file" in server:
        return UnixAddress(server["file"])
    return TcpAddress(server["host"], server["port"])


def key(address: Address) -> str | int:
    return os.path.realpath(address.path) if isinstance(address, UnixAddress) else address.port


def is_listening(address: Address) -> bool:
    is_unix = isinstance(address, UnixAddress)
    with socket.socket(socket.AF_UNIX if is_unix else socket.AF_INET) as probe:
        probe.settimeout(1)
        if isinstance(address, UnixAddress):
            return probe.connect_ex(address.path) == 0
        return probe.connect_ex((address.host or "127.0.0.1", address.port)) == 0


def held_by(pid: int) -> set[str | int]:
    """Return the socket paths and ports of a supervisord and its programs."""
    daemon, held = psutil.Process(pid), set[str | int]()
    pids = {pid, *(child.pid for child in daemon.children(recursive=True))}
    for item in psutil.net_connections("all"):
        address: Any = item.laddr
        if item.pid in pids and isinstance(address, str):
            path = os.path.realpath(address)
            held |= {path, path.rpartition(".")[0]}  # supervisord binds PATH.PID, and links it
        elif item.pid in pids and item.status == psutil.CONN_LISTEN:
            held.add(address.port)
    return held
