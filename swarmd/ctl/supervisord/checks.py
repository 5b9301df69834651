"""Find what would fail on this host, or would exceed the rights of the old supervisord.

No check changes anything.
"""

import contextlib
import errno
import itertools
import os
import shlex
import socket
import tempfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import psutil

from swarmd import api
from swarmd.ctl.supervisord import log_files, programs, unit_paths
from swarmd.ctl.supervisord.settings import EndpointSettings, find_user
from swarmd.ctl.supervisord.source import Source
from swarmd.ctl.supervisord.unit_paths import Use
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rules import supervisor_programs
from swarmd.rules.networking.sockets import Address, TcpAddress, UnixAddress
from swarmd.rules.runtime.host_tasks import DEFAULT_PATH
from swarmd.rules.settings import options
from swarmd.state.unit_view import UnitView
from swarmd.system.files import log_paths
from swarmd.system.files.file_access import as_user
from swarmd.system.files.trusted_paths import UnsafePathError

_FIRST_USER_PORT: Final = 1024


class Checks:
    """Collects problems, so that one run reports all of them."""

    def __init__(self, settings: EndpointSettings, view: UnitView) -> None:
        self._settings = settings
        self._view = view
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

    def check_source(self, source: Source) -> None:
        """Check the users of the event listeners, and that the unit shows every file."""
        for process in source.listener_processes:
            with self.about(process.name):
                self._require_owner(str(self._owner.uid if process.uid is None else process.uid))
        for path in (*source.config.patterns, *source.config.files):
            self.allows("[include]", Use("file", path, writes=False), is_deployed=False)

    def check_rights(
        self, specs: Mapping[str, api.ServiceSpec], deployed: Iterable[api.ServiceSpec]
    ) -> None:
        """Check what the node would do as root for the owner. Call it with the owner's rights."""
        previous = (spec for spec in deployed if spec.annotations.name in specs)
        in_use = {use for spec in previous for use in unit_paths.of_program(spec)}
        for spec in specs.values():
            name = _name(spec)
            with self.about(name):
                self._require_owner(spec.task.container.user)
            for use in unit_paths.of_program(spec):
                if self.allows(name, use, is_deployed=use in in_use) and self._owner.uid:
                    self._check_owner(name, use)
            for address in options.of_service(spec).socket if self._owner.uid else ():
                with self.about(f"{name}: {self._settings.owner} cannot listen on {address}"):
                    if isinstance(address, TcpAddress) and address.port < _FIRST_USER_PORT:
                        raise SwarmError("only root can use this port")

    def allows(self, subject: str, use: Use, *, is_deployed: bool) -> bool:
        """Return whether the unit allows a path. If it `is_deployed`, that is only a warning."""
        try:
            self._view.check(use.path, writes=use.writes)
        except UnsafePathError as error:
            text = f"{subject}: cannot use the {use.kind} {use.path}: {error.strerror}"
            if is_deployed:
                self.warnings.append(text)
            else:
                self._problems[text] = None
            return False
        return True

    def _check_owner(self, name: str, use: Use) -> None:
        owner = self._settings.owner
        if use.kind == "log" and not self._is_created(use.path):
            with self.about(f"{name}: {owner} cannot write to {use.path}"):
                check_writable(use.path)
        elif use.kind == "socket":
            with self.about(f"{name}: {owner} cannot listen on {use.path}"):
                self._check_socket_file(Path(use.path))

    def _check_socket_file(self, path: Path) -> None:
        if str(path).startswith(("/proc/", "/dev/fd/", "/dev/std")):
            raise SwarmError("this path means something else to each process")
        tempfile.TemporaryFile(dir=path.parent).close()

    def _require_owner(self, user: str) -> None:
        if self._owner.uid not in (0, find_user(user).uid):
            raise SwarmError(
                f"a supervisord that runs as {self._settings.owner} cannot switch to user {user}"
            )

    def _is_created(self, log: str) -> bool:
        """Return whether a log is in the directory that the deployment creates."""
        default = log_files.default_directory(self._settings)
        return Path(log).parent == default == Path(self._settings.log_directory)

    def check_programs(self, specs: Iterable[api.ServiceSpec]) -> None:
        """Check each program's user, directory, executable and logs."""
        for spec in specs:
            self._check_program(spec)

    def _check_program(self, spec: api.ServiceSpec) -> None:
        name, user = _name(spec), spec.task.container.user
        with self.about(name):
            account = find_user(user)
            for member in programs.members(spec):
                path = member.environment.get("PATH", DEFAULT_PATH)
                self._check_command(name, user, member.argv, member.container.dir, path)
            for path in itertools.filterfalse(self._is_created, unit_paths.logs(spec)):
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

    def check_endpoint(self, source: Source, previous: EndpointSettings | None) -> None:
        """Check the endpoint's own files, and its event listeners."""
        deployed = unit_paths.of_endpoint(previous).values() if previous else ()
        for name, use in unit_paths.of_endpoint(self._settings).items():
            self.allows(name, use, is_deployed=use in deployed)
        for process in source.listener_processes:
            self._check_listener(process)
            for _, use in unit_paths.of_listener(process, self._settings):
                # Only the endpoint knows its current listeners. It disables such a log.
                self.allows(process.name, use, is_deployed=bool(previous))

    def _check_listener(self, process: Any) -> None:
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
