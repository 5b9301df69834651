"""Decide which addresses of other tasks keep a new task from running or from being checked.

A spec does not declare the addresses that its program binds. These rules compare the addresses on
which the old task listens with the text of both specs. There is no I/O here.
"""

import re
from collections.abc import Collection
from typing import Final

from swarmd import api
from swarmd.rules.networking.sockets import Address, TcpAddress, UnixAddress
from swarmd.rules.settings import options
from workers.agent.tasks.probes.ownership import Listeners

_FIX: Final = "use --socket, or --update-order stop-first"
_PORT_FIX: Final = "use --socket, --private-network or --auto-port, or --update-order stop-first"
_CONTAINER_FIX: Final = "use a network other than host, or --update-order stop-first"
# As in the names from mkdtemp: /tmp/pymp-3k1x_9qa/listener-0a8b2c7d.
_TEMPORARY: Final = re.compile(r"(?:/var)?/tmp/[^/]*[-_.][A-Za-z0-9_]{6,}(?=/)")
# As in localhost:80 or `nc -z localhost 8080`.
_PORT: Final = re.compile(r":[0-9]{2}|\b[0-9]{4,5}\b")


def contested_path(new: api.Task, old: api.Task, listeners: Listeners, port: int) -> str:
    """Return a Unix socket of the old task that the new one would replace, or "".

    `port` is the port that the node allocated for the old task.
    """
    new_text, old_text = _text(new), _text(old)
    for path in sorted(listeners.paths):
        if UnixAddress(path) in options.of_task(new).socket:
            continue  # The node passes this socket to both tasks.
        if _mentions(new_text, path):
            return path
        if _mentions(old_text, path):
            continue  # The new spec has another path in its place.
        # Neither spec names the path, so the program has chosen it.
        if _has_other_address(new, listeners, port):
            continue  # The socket is only for the program's administrator.
        if not _is_unique(path, old, listeners, port) and not _is_temporary(path, new_text):
            return path
    return ""


def _has_other_address(new: api.Task, listeners: Listeners, port: int) -> bool:
    """Return whether clients reach the program at an address that the node provides."""
    values = options.of_task(new)
    if values.socket or port in listeners.ports:
        return True
    return values.private_network and bool(listeners.ports)


def _is_unique(path: str, old: api.Task, listeners: Listeners, port: int) -> bool:
    """Return whether the path has the task's ID, one of its PIDs or its allocated port."""
    numbers = [number for number in (*listeners.pids, port) if number]
    return old.id in path or any(_mentions(path, number) for number in numbers)


def _is_temporary(path: str, spec_text: str) -> bool:
    """Return whether the path is in a directory with a random name that the spec lacks."""
    directory = _TEMPORARY.match(path)
    return directory is not None and directory[0] not in spec_text


def fixed_ports(new: api.Task, old: api.Task, listeners: Listeners, port: int) -> frozenset[int]:
    """Return the old task's TCP ports on which the new one may have to listen itself."""
    if options.of_task(new).private_network or options.of_task(old).private_network:
        return frozenset()
    passed = {item.port for item in options.of_task(new).socket if isinstance(item, TcpAddress)}
    return frozenset(listeners.ports.keys() - passed - {port})


def checked_ports(task: api.Task, ports: Collection[int]) -> frozenset[int]:
    """Return those of the ports that the task's health command names."""
    text = " ".join(task.spec.container.healthcheck.test)
    return frozenset(port for port in ports if _mentions(text, port))


def may_check_fixed_port(task: api.Task) -> bool:
    """Return whether the task's health command has a number that looks like a port."""
    text = " ".join(task.spec.container.healthcheck.test)
    return _PORT.search(text) is not None


def missing_ports(task: api.Task, ports: frozenset[int], own: Listeners, port: int) -> list[int]:
    """Return those of the old task's ports that a started task has yet to open.

    `own` has the started task's addresses, and `port` is its allocated port. If it seems to use
    other addresses than the old task, only the ports that its health command names are required.
    """
    missing = ports - own.ports.keys()
    has_others = (
        bool(options.of_task(task).socket)
        or port in own.ports
        or len(own.ports) >= len(ports)
        or any(_mentions(_text(task), path) for path in own.paths)
    )
    return sorted(checked_ports(task, missing) if has_others else missing)


def shared_port(task: api.Task, ports: frozenset[int], own: Listeners) -> Address | None:
    """Return an address on which a task listens beside others, with SO_REUSEPORT."""
    shared = ports & own.ports.keys()
    port = min(checked_ports(task, shared) or shared, default=0)
    return TcpAddress(own.ports[port], port) if port else None


def path_error(path: str) -> str:
    return f"task: cannot start beside the previous process, which has bound {path} itself: {_FIX}"


def port_error(ports: Collection[int], *, is_host_process: bool) -> str:
    names = ", ".join(map(str, sorted(ports)))
    fix = _PORT_FIX if is_host_process else _CONTAINER_FIX
    return f"another replica has port {names}: {fix}"


def _text(task: api.Task) -> str:
    """Join the parts of a spec that can name an address."""
    container = task.spec.container
    parts = (container.command, container.args, container.env, container.healthcheck.test)
    return " ".join([container.dir, *(word for part in parts for word in part)])


def _mentions(text: str, value: str | int) -> bool:
    """Return whether the text has the whole number or path, and not only a part of another."""
    if isinstance(value, int):
        pattern = rf"(?<!\d){value}(?!\d)"
    else:
        pattern = re.escape(value) + r"(?![\w.-])"
    return re.search(pattern, text) is not None
