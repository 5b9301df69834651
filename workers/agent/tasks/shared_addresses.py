"""Decide which addresses of other tasks keep a new task from running or from being checked.

A spec does not declare the addresses that its program binds. These rules compare the addresses on
which the old task listens with the text of both specs. There is no I/O here.
"""

import re
from collections.abc import Collection
from typing import Final

from swarmd import api
from swarmd.api.networking.sockets import Address, TcpAddress, UnixAddress
from swarmd.api.settings import options
from workers.agent.probes.ownership import Listeners

_FIX: Final = "use --socket, or --update-order stop-first"
_PORT_FIX: Final = "use --socket, --private-network or --auto-port, or --update-order stop-first"
_CONTAINER_FIX: Final = "use a network other than host, or --update-order stop-first"
# As in the names from mkdtemp: /tmp/pymp-3k1x_9qa/listener-0a8b2c7d.
_TEMPORARY: Final = re.compile(r"(?:/var)?/tmp/[^/]*[-_.][A-Za-z0-9_]{6,}(?=/)")


def contested_path(new: api.Task, old: api.Task, listeners: Listeners, port: int) -> str:
    """Return a Unix socket of the old task that the new one would replace, or "".

    `port` is the port that the node allocated for the old task.
    """
    values, new_text, old_text = options.of_task(new), _text(new), _text(old)
    # A program with another way to get its clients has such a socket for its administrator.
    is_auxiliary = (
        bool(values.socket)
        or port in listeners.ports
        or (values.private_network and listeners.ports)
    )
    for path in sorted(listeners.paths):
        if UnixAddress(path) in values.socket:
            continue
        if _mentions(new_text, path):
            return path
        has_moved = _mentions(old_text, path)
        temporary = _TEMPORARY.match(path)
        is_unique = (
            old.id in path
            or any(_mentions(path, number) for number in (*listeners.pids, port) if number)
            or (temporary and temporary[0] not in new_text)
        )
        if not (is_auxiliary or has_moved or is_unique):
            return path
    return ""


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
    text = " ".join(task.spec.container.healthcheck.test)
    return re.search(r":[0-9]{2}|\b[0-9]{4,5}\b", text) is not None


def missing_ports(task: api.Task, ports: frozenset[int], own: Listeners, port: int) -> list[int]:
    """Return the ports that a started task has yet to open, unless it uses other addresses."""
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
    return f"task: cannot start beside the previous task, which has bound {path} itself: {_FIX}"


def port_error(ports: Collection[int], *, is_host_process: bool) -> str:
    names = ", ".join(map(str, sorted(ports)))
    fix = _PORT_FIX if is_host_process else _CONTAINER_FIX
    return f"another task of the service has port {names}: {fix}"


def _text(task: api.Task) -> str:
    container = task.spec.container
    parts = (container.command, container.args, container.env, container.healthcheck.test)
    return " ".join([container.dir, *(word for part in parts for word in part)])


def _mentions(text: str, value: str | int) -> bool:
    before, after = (r"(?<!\d)", r"(?!\d)") if isinstance(value, int) else ("", r"(?![\w.-])")
    return re.search(before + re.escape(str(value)) + after, text) is not None
