"""List the paths that a supervisord.conf makes swarmd use, which its unit must allow."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from supervisor.datatypes import Automatic

from swarmd import api
from swarmd.ctl.supervisord import log_files, programs
from swarmd.ctl.supervisord.settings import SERVICE, EndpointSettings
from swarmd.rules.networking.sockets import UnixAddress
from swarmd.rules.settings import options

_DIRECTORY_ROOTS: Final = {
    "runtime_directory": "/run",
    "state_directory": "/var/lib",
    "logs_directory": "/var/log",
    "cache_directory": "/var/cache",
}


class Use(NamedTuple):
    kind: str
    path: str
    writes: bool = True


def logs(spec: api.ServiceSpec) -> list[str]:
    members = programs.members(spec, minimum=1)  # an operator can scale it up
    return list(dict.fromkeys(path for member in members for path in member.logs.values()))


def of_program(spec: api.ServiceSpec) -> Iterator[Use]:
    values = options.of_service(spec)
    yield from (Use("log", path) for path in logs(spec))
    yield from (Use("socket", item.path) for item in values.socket if isinstance(item, UnixAddress))
    for option, root in _DIRECTORY_ROOTS.items():
        yield from (Use("directory", f"{root}/{name}") for name in getattr(values, option))
    for entry in values.writable_path:
        yield Use("path", entry.removeprefix("-"))
    for entry in (*values.read_only_path, *values.node_env_file):
        yield Use("path", entry.removeprefix("-"), writes=False)


def of_listener(process: Any, settings: EndpointSettings) -> Iterator[tuple[str, Use]]:
    """Yield each log of an event listener, with the name of its option."""
    for stream in programs.STREAMS:
        path = getattr(process, option := f"{stream}_logfile")
        if path is Automatic:
            path = log_files.auto_path(settings, process.name, stream, SERVICE)
        if path:
            yield option, Use("log", str(Path(settings.directory, path)))


def of_endpoint(settings: EndpointSettings) -> dict[str, Use]:
    """Return the endpoint's own files, by the name of their option or section."""
    files = {"logfile": ("log", settings.daemon["logfile"])}
    files["pidfile"] = "PID file", settings.daemon["pidfile"]
    for server in settings.servers:
        if "file" in server:
            files[server["section"]] = "socket", server["file"]
    return {
        name: Use(kind, str(Path(settings.directory, path))) for name, (kind, path) in files.items()
    }
