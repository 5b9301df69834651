"""Parse the options of the log drivers that copy a host process's output to another destination.

Invalid options raise InvalidArgumentError. Paths and tags can contain templates, which the node
expands.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from swarmd import api
from swarmd.errors import InvalidArgumentError

FILE: Final = "file"
JOURNALD: Final = "journald"
SYSLOG: Final = "syslog"
NO_ROTATION: Final = "-1"
"""The max-size of a file that another program rotates."""

_ROTATION: Final = ("max-size", "max-file")
OPTIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "": _ROTATION,
    "json-file": _ROTATION,
    "local": _ROTATION,
    "none": (),
    FILE: ("path", "stdout-path", "stderr-path", *_ROTATION),
    JOURNALD: ("tag", "journald-socket", *_ROTATION),
    SYSLOG: ("tag", "syslog-address", "syslog-facility", "syslog-format", *_ROTATION),
}
"""The drivers that host processes support, with their options."""

FORWARDING: Final = (FILE, JOURNALD, SYSLOG)
FACILITIES: Final = {
    name: number
    for first, names in (
        (0, "kern user mail daemon auth syslog lpr news uucp cron authpriv ftp"),
        (16, "local0 local1 local2 local3 local4 local5 local6 local7"),
    )
    for number, name in enumerate(names.split(), first)
}
_FORMATS: Final = ("rfc3164", "rfc5424", "rfc5424micro")
_DEFAULT_TAG: Final = "{{.Service.Name}}"
_JOURNALD_SOCKET: Final = "/run/systemd/journal/socket"
_SYSLOG_ADDRESS: Final = "unix:///dev/log"
_SYSLOG_PORT: Final = 514
_MAX_TAG_CHARS: Final = 128
_MAX_PATH_BYTES: Final = 4095
_MAX_SOCKET_BYTES: Final = 107
_MAX_QUOTED_CHARS: Final = 200
_DOCKER_FIELDS: Final = {
    "Name": ".Task.Name",
    "ID": 'printf "%.12s" .Task.ID',
    "FullID": ".Task.ID",
}
_DOCKER_FIELD: Final = re.compile(r"\{\{ *\.(Name|ID|FullID) *\}\}")


@dataclass(frozen=True, slots=True)
class Receiver:
    """A journald or syslog server. `host` is a path if the protocol is unix."""

    protocol: str
    host: str
    port: int = 0
    format: str = JOURNALD
    facility: int = 0


def file_paths(driver: api.Driver) -> dict[str, str]:
    """Return the path template for each stream that the file driver writes."""
    options = dict(driver.options)
    paths = {
        stream: path
        for stream in ("stdout", "stderr")
        if (path := options.get(f"{stream}-path") or options.get("path"))
    }
    if not paths:
        raise InvalidArgumentError(
            "log_driver: the file driver needs a path, such as --log-opt path=/var/log/web.log"
        )
    return paths


def check_path(path: str) -> str:
    """Return an expanded log file path if it is valid."""
    is_file = path.startswith("/") and path.rpartition("/")[2] not in ("", ".", "..")
    if not (is_file and path.isprintable() and len(path.encode()) <= _MAX_PATH_BYTES):
        raise _invalid("path", path, "must be the absolute path of a file")
    return path


def tag_template(driver: api.Driver) -> str:
    """Return the tag as a task template. Docker's container fields refer to the task."""
    tag = driver.options.get("tag") or _DEFAULT_TAG
    return _DOCKER_FIELD.sub(lambda match: "{{" + _DOCKER_FIELDS[match[1]] + "}}", tag)


def check_tag(tag: str) -> str:
    """Return an expanded tag if it is valid."""
    if not (tag.isprintable() and " " not in tag and 0 < len(tag) <= _MAX_TAG_CHARS):
        raise _invalid("tag", tag, f"must be 1 to {_MAX_TAG_CHARS} characters without spaces")
    return tag


def receiver(driver: api.Driver) -> Receiver:
    """Return the destination of the journald or syslog driver."""
    options = dict(driver.options)
    if driver.name == JOURNALD:
        path = options.get("journald-socket") or _JOURNALD_SOCKET
        if not _is_socket_path(path):
            raise _invalid("journald-socket", path, "must be the absolute path of a socket")
        return Receiver("unix", path)
    facility = options.get("syslog-facility") or "daemon"
    if facility not in FACILITIES:
        raise _invalid("syslog-facility", facility, f"must be one of {', '.join(FACILITIES)}")
    message_format = options.get("syslog-format") or _FORMATS[0]
    if message_format not in _FORMATS:
        raise _invalid("syslog-format", message_format, f"must be one of {', '.join(_FORMATS)}")
    protocol, host, port = _syslog_address(options.get("syslog-address") or _SYSLOG_ADDRESS)
    return Receiver(protocol, host, port, message_format, FACILITIES[facility])


def _syslog_address(address: str) -> tuple[str, str, int]:
    scheme, _, path = address.partition("://")
    if scheme in ("unix", "unixgram") and _is_socket_path(path):
        return "unix", path, 0
    error = _invalid(
        "syslog-address", address, "must be unix:///PATH, udp://HOST[:PORT] or tcp://HOST[:PORT]"
    )
    try:
        parts = urlsplit(address)
        port = _SYSLOG_PORT if parts.port is None else parts.port
    except ValueError:
        raise error from None
    is_plain = path == parts.netloc and "@" not in path and " " not in path
    if not (scheme in ("udp", "tcp") and parts.hostname and port and is_plain):
        raise error
    return scheme, parts.hostname, port


def _is_socket_path(path: str) -> bool:
    return path.startswith("/") and path.isprintable() and len(path.encode()) <= _MAX_SOCKET_BYTES


def check_name(driver: api.Driver) -> None:
    if driver.name not in OPTIONS:
        raise InvalidArgumentError(
            f"log_driver: {driver.name} is not supported for host processes; use one of"
            f" {', '.join(filter(None, OPTIONS))}"
        )


def check_options(driver: api.Driver, service_labels: Mapping[str, str]) -> None:
    """Validate a driver's options, with their templates expanded for an example task."""
    if driver.name not in FORWARDING:
        return
    service = api.Annotations(name="service", labels=service_labels)
    task = api.Task(id="task", service_id="id", service_annotations=service, node_id="id", slot=1)
    node = api.Node(description=api.NodeDescription(hostname="node"))
    if driver.name == FILE:
        for path in file_paths(driver).values():
            check_path(expand("path", path, task, node))
    else:
        receiver(driver)
        check_tag(expand("tag", tag_template(driver), task, node))


def expand(option: str, text: str, task: api.Task, node: api.Node) -> str:
    """Expand the templates in the value of an option."""
    from swarmd.rules import templates  # noqa: PLC0415 - deferred for startup time

    try:
        return templates.expand(text, templates.context(task, node))
    except templates.TemplateError as error:
        raise _invalid(option, text, str(error)) from error


def _invalid(option: str, text: str, reason: str) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"log_driver: invalid {option} {text[:_MAX_QUOTED_CHARS]!r}: {reason}"
    )
