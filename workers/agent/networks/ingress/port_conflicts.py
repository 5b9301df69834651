"""Decide who gets a published port on which a local program listens.

One of the host's own programs keeps it, so that publishing port 22 does not lock anyone out. A task
never gets another service's port.
"""

from collections.abc import Iterable, Mapping, Sequence

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.common.logs import fields, get_logger
from swarmd.rules.networking import endpoints, listening
from swarmd.system.network.socket_owners import Owner, find_owners
from workers.agent.executors.supervisor.isolation import is_isolated_by_choice
from workers.agent.networks.ingress.listeners import ANY_ADDRESS, Listener, list_listeners
from workers.agent.networks.ingress.plan import Conflicts, PortKey, PublishedPort, Rival

log = get_logger(__name__)


class ConflictDetector:
    """A scanner for port conflicts that caches the owner of each socket while it is open."""

    def __init__(self) -> None:
        self._owners: dict[Listener, Owner] = {}
        self._reported: dict[PortKey, str] = {}
        self._contested: set[PortKey] = set()

    def scan(
        self, published: Mapping[PortKey, str], tasks: Sequence[tuple[api.Task, int]]
    ) -> Conflicts:
        """Classify the listeners on the `published` ports, which map to their services' names.

        `tasks` has each local task with its main PID, which is 0 until the task is running.
        """
        self._update_owners(published)
        taken: set[tuple[str, str, int]] = set()
        direct: set[PortKey] = set()
        contested: set[PortKey] = set()
        programs: dict[PortKey, str] = {}
        rivals: set[Rival] = set()
        for listener, owner in self._owners.items():
            key = listener.protocol, listener.port
            task, pid = _find_task(owner, tasks)
            is_own = task.service_annotations.name == published[key]
            if listener.address and not is_own:
                rivals.add(Rival(key, listener.address, str(owner), task.id or owner.program_id))
            if (task.id or owner.program_id) and not is_own:
                contested.add(key)
                # The task stays reachable on its own networks.
                taken |= {(ip, *key) for ip in endpoints.addresses(task.networks).values()}
                continue
            direct.add(key)
            # Until a task is running, its health check must not be balanced to another replica.
            # A loopback listener can only be reached directly.
            if listener.address and (not pid or listener.is_loopback):
                taken.add((listener.address, *key))
                programs |= {} if is_own else {key: str(owner)}
        self._log_changes(programs, contested, published)
        return Conflicts(
            frozenset(taken),
            frozenset(programs),
            frozenset(direct - (contested - programs.keys())),
            frozenset(contested),
            ", ".join(f"{port}/{protocol}: {name}" for (protocol, port), name in programs.items()),
            tuple(sorted(rivals)),
        )

    def _update_owners(self, published: Iterable[PortKey]) -> None:
        listeners = _list_listeners(published)
        found = find_owners({listener.inode for listener in listeners - self._owners.keys()})
        if listeners - self._owners.keys():
            listeners &= _list_listeners(published)  # a closed socket has no owner either
        self._owners = {
            listener: self._owners.get(listener) or found.get(listener.inode, Owner())
            for listener in listeners
        }

    def _log_changes(
        self, programs: dict[PortKey, str], contested: set[PortKey], names: Mapping[PortKey, str]
    ) -> None:
        for (protocol, port), program in programs.items() - self._reported.items():
            details = fields(
                port=f"{port}/{protocol}", service=names[protocol, port], program=program
            )
            log.warning(
                "published port is in use by another program; skipping it on this node",
                extra=details,
            )
        for protocol, port in self._reported.keys() - programs.keys():
            log.info(
                "published port is available again on this node",
                extra=fields(port=f"{port}/{protocol}"),
            )
        for protocol, port in contested - self._contested:
            log.warning(
                "a task listens on another service's published port, and gets none of its clients",
                extra=fields(port=f"{port}/{protocol}", service=names[protocol, port]),
            )
        self._reported, self._contested = programs, contested


def find_errors(
    rivals: Sequence[Rival], ports: Iterable[PublishedPort], tasks: Iterable[api.Task]
) -> dict[str, str]:
    """Return an error for each task that loses its clients to another program, by task ID."""
    clashes = [(port, rival) for port in ports for rival in rivals if _overlap(port, rival)]
    errors = {}
    for task in tasks if clashes else ():
        for port, rival in clashes:
            name = f"{port.port}/{port.protocol}"
            if not rival.task_id and port.service == task.service_annotations.name:
                text = (
                    f"{rival.program} listens on published port {name}: stop it, or publish"
                    " another port"
                )
            elif rival.task_id == task.id and not _has_other_route(task, rival):
                text = (
                    f"service {port.service} publishes port {name}, and gets its clients: listen on"
                    " another port, or set private_network"
                )
            else:
                continue
            errors[task.id] = TaskCondition.PORT_CONFLICT.text(text)
    return errors


def _overlap(port: PublishedPort, rival: Rival) -> bool:
    if port.key != rival.key:
        return False
    if port.listen is not None:
        return any(rival.address in (ANY_ADDRESS, address) for address in port.listen)
    # No client expects a service at an address such as systemd-resolved's 127.0.0.53.
    return rival.address == listening.LOOPBACK or not rival.address.startswith("127.")


def _has_other_route(task: api.Task, rival: Rival) -> bool:
    """Return whether the task's clients use its own published port or its overlay address."""
    is_target = any(port.target_port == rival.key[1] for port in task.endpoint.ports)
    return (
        is_target
        or is_isolated_by_choice(task)
        or rival.address in endpoints.addresses(task.networks).values()
    )


def _find_task(owner: Owner, tasks: Iterable[tuple[api.Task, int]]) -> tuple[api.Task, int]:
    """Return the task that a process belongs to and its PID, or an empty task."""
    for task, pid in tasks:
        if task.id == owner.program_id or pid in owner.lineage:
            return task, pid
    return api.Task(), 0


def _list_listeners(ports: Iterable[PortKey]) -> set[Listener]:
    keys = set(ports)
    return {
        listener
        for protocol in {protocol for protocol, _ in keys}
        for listener in list_listeners(protocol)
        if (protocol, listener.port) in keys
    }
