"""Detect published ports that another program is using. The routing mesh skips those ports."""

from collections.abc import Iterable, Iterator, Mapping

from swarmd.logs import fields, get_logger
from workers.agent.networks.ingress.listeners import (
    Listener,
    Owner,
    find_owners,
    find_service,
    list_listeners,
)

log = get_logger(__name__)
Conflicts = frozenset[tuple[str, str, int]]


class ConflictDetector:
    """A scanner for port conflicts that caches the owner of each socket while it is open."""

    def __init__(self) -> None:
        self._owners: dict[str, Owner | None] = {}
        self._reported: dict[tuple[str, int], str] = {}

    @property
    def summary(self) -> str:
        return ", ".join(
            f"{port}/{protocol}: {program}" for (protocol, port), program in self._reported.items()
        )

    def scan(self, published: Mapping[tuple[str, int], str], tasks: Mapping[int, str]) -> Conflicts:
        """Return the address, protocol and port of each conflicting listener.

        `published` maps ports, and `tasks` maps PIDs, to service names. A task that listens on a
        port that its own service publishes is not a conflict.
        """
        listeners = [
            listener
            for listener in _list_all_listeners(published)
            if (listener.protocol, listener.port) in published
        ]
        new = {listener.inode for listener in listeners} - self._owners.keys()
        self._owners = {listener.inode: self._owners.get(listener.inode) for listener in listeners}
        self._owners |= find_owners(new)
        conflicts = {
            listener: owner
            for listener in listeners
            if (owner := self._owners[listener.inode]) is None
            or find_service(owner.pid, tasks) != published[listener.protocol, listener.port]
        }
        self._log_changes(
            {
                (listener.protocol, listener.port): str(owner or "another program")
                for listener, owner in conflicts.items()
            },
            published,
        )
        return frozenset(
            (listener.address, listener.protocol, listener.port) for listener in conflicts
        )

    def _log_changes(
        self, current: dict[tuple[str, int], str], published: Mapping[tuple[str, int], str]
    ) -> None:
        for (protocol, port), program in current.items() - self._reported.items():
            details = fields(
                port=f"{port}/{protocol}", service=published[protocol, port], program=program
            )
            log.warning(
                "published port is in use by another program; skipping it on this node",
                extra=details,
            )
        for protocol, port in self._reported.keys() - current.keys():
            log.info(
                "published port is available again on this node",
                extra=fields(port=f"{port}/{protocol}"),
            )
        self._reported = current


def _list_all_listeners(published: Iterable[tuple[str, int]]) -> Iterator[Listener]:
    for protocol in {protocol for protocol, _ in published}:
        yield from list_listeners(protocol)
