"""Give each program the log files that it had under supervisord, including its AUTO logs."""

import contextlib
import itertools
import os
import stat
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from swarmd import api
from swarmd.ctl.importers.directives import Directive
from swarmd.ctl.importers.supervisor_file import Config, Process, Program
from swarmd.ctl.importers.supervisor_logging import DISCARDED
from swarmd.ctl.supervisord import programs
from swarmd.ctl.supervisord.settings import EndpointSettings, find_user
from swarmd.rules.supervisor_programs import AUTO_LOG_MARK
from swarmd.state import unit_view
from swarmd.state.state_dir import StateDir
from swarmd.system.files import log_paths, trusted_paths


def default_directory(settings: EndpointSettings) -> Path:
    is_nodes_user = find_user(settings.owner).uid == os.getuid()
    state_dir = StateDir(Path(settings.state_dir))
    return unit_view.log_directory(state_dir, settings.stack, is_nodes_user=is_nodes_user)


def streams(program: Program) -> list[str]:
    """Return the streams that have their own log."""
    names = programs.STREAMS[: 1 if program.process.redirect_stderr else 2]
    return [name for name in names if _target(program, name).lower() not in DISCARDED]


def _target(program: Program, stream: str) -> str:
    return str(getattr(program.process, f"{stream}_logfile"))


def with_paths(
    program: Program, service: str, config: Config, settings: EndpointSettings
) -> Program:
    """Return a copy of the program with absolute paths instead of relative ones and AUTO."""
    process, section = Process(None, **vars(program.process)), program.section
    targets = {stream: _target(program, stream) for stream in streams(program)}
    files = [name for name, path in targets.items() if path.lower() not in ("auto", "syslog")]
    for stream in files:
        path = Path(config.daemon["directory"], os.path.expanduser(targets[stream]))  # noqa: PTH111
        setattr(process, f"{stream}_logfile", "/" + os.path.normpath(path).lstrip("/"))
    # A service has one log driver and one size limit. Only the node stores what does not fit them.
    model = next(iter(files or targets), "stdout")
    is_rotated = getattr(process, f"{model}_logfile_maxbytes")
    has_syslog = process.stdout_syslog or process.stderr_syslog or "syslog" in targets.values()
    for stream in targets.keys() - files if is_rotated and not has_syslog else ():
        option = f"{stream}_logfile"
        setattr(process, option, auto_path(settings, process.process_name, stream, service))
        if not section.peek(option):
            section.add(Directive(option, "AUTO", section.peek("command")[-1].location))
        for limit in () if section.peek(f"{option}_*") else ("maxbytes", "backups"):
            setattr(process, f"{option}_{limit}", getattr(process, f"{model}_logfile_{limit}"))
    for stream in programs.STREAMS:
        section.accept(f"{stream}_logfile", DISCARDED)
    return replace(program, process=process)


def auto_path(settings: EndpointSettings, process: str, stream: str, service: str) -> str:
    return f"{settings.log_directory}/{process}-{stream}{AUTO_LOG_MARK}{service}.log"


def choose_directory(config: Config, settings: EndpointSettings) -> Path:
    if not config.daemon["childlogdir"]:
        return default_directory(settings)
    path = Path(os.path.normpath(Path(settings.directory, config.daemon["childlogdir"])))
    with contextlib.suppress(OSError):
        if path.stat().st_mode & stat.S_IWOTH:
            return default_directory(settings)
    return path


def make_default_directory(settings: EndpointSettings) -> None:
    """Create the directory for the owner, if it is used. This needs the node's rights."""
    if Path(settings.log_directory) != default_directory(settings):
        return
    owner = find_user(settings.owner)
    path = trusted_paths.resolve(str(default_directory(settings)))
    with trusted_paths.open_directory(path, create=True) as directory:
        os.fchown(directory, owner.uid, -1)
        os.fchmod(directory, 0o700)


def set_umask(umask: int) -> None:
    """Make this process's new logs as private as supervisord's. Its other files stay protected."""
    os.umask(umask | 0o022)


def create(specs: Iterable[api.ServiceSpec], umask: int = 0) -> None:
    """Create missing logs with the owner and mode that supervisord would give them."""
    for path, user in _paths(specs).items():
        create_file(path, find_user(user).uid, umask)


def create_file(path: str, uid: int = 0, umask: int = 0) -> None:
    mode = 0o600 if AUTO_LOG_MARK in path else 0o644 & ~umask
    with (
        contextlib.suppress(OSError),
        _locate(path, uid) as (directory, name),
    ):  # a start reports it
        os.close(os.open(name, os.O_CREAT | os.O_EXCL, mode, dir_fd=directory))


def clear(path: str, uid: int) -> None:
    """Empty the log of a program that runs as `uid`, or raise OSError."""
    with (
        contextlib.suppress(FileNotFoundError),
        _locate(path, uid) as (directory, name),
        os.fdopen(log_paths.open_file(directory, name), "ab") as file,
    ):
        file.truncate(0)


@contextlib.contextmanager
def _locate(path: str, uid: int = 0) -> Iterator[tuple[int, str]]:
    """Open a file's directory. Behind another user's link, it must belong to `uid`."""
    with contextlib.ExitStack() as stack:
        try:
            directory, name = trusted_paths.open_parent(path, create=False)
            stack.callback(os.close, directory)
        except trusted_paths.UnsafePathError:
            directory, name = os.open(Path(path).parent, os.O_DIRECTORY), Path(path).name
            stack.callback(os.close, directory)
            if not uid or os.fstat(directory).st_uid != uid:
                raise
        yield directory, name


def remove_automatic(specs: Iterable[api.ServiceSpec]) -> None:
    """Delete the AUTO logs of removed programs, with their backups."""
    for path in (path for path in _paths(specs) if AUTO_LOG_MARK in Path(path).name):
        with contextlib.suppress(OSError), _locate(path) as (directory, name):
            for number in itertools.count():
                os.unlink(f"{name}.{number}" if number else name, dir_fd=directory)


def _paths(specs: Iterable[api.ServiceSpec]) -> dict[str, str]:
    """Return each log with the user of its program."""
    members = (member for spec in specs for member in programs.members(spec))
    return {path: member.container.user for member in members for path in member.logs.values()}
