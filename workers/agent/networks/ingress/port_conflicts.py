"""Published ports that another program of this host has: left to it on this node, and named."""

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
    """Who else listens here. What is known of a socket stays true for as long as it is there."""

    def __init__(self) -> None:
        self._owners: dict[str, Owner | None] = {}
        self._said: dict[tuple[str, int], str] = {}

    @property
    def summary(self) -> str:
        return ", ".join(
            f"{port}/{protocol}: {who}" for (protocol, port), who in self._said.items()
        )

    def scan(self, published: Mapping[tuple[str, int], str], tasks: Mapping[int, str]) -> Conflicts:
        """Address, protocol and port of each. `published` and `tasks` name services.

        A task that listens on the port that its own service publishes is no other program.
        """
        found = [one for one in _listening(published) if (one.protocol, one.port) in published]
        new = {one.inode for one in found} - self._owners.keys()
        self._owners = {one.inode: self._owners.get(one.inode) for one in found}
        self._owners |= find_owners(new)
        others = {
            one: owner
            for one in found
            if (owner := self._owners[one.inode]) is None
            or find_service(owner.pid, tasks) != published[one.protocol, one.port]
        }
        self._say(
            {
                (one.protocol, one.port): str(owner or "another program")
                for one, owner in others.items()
            },
            published,
        )
        return frozenset((one.address, one.protocol, one.port) for one in others)

    def _say(
        self, now: dict[tuple[str, int], str], published: Mapping[tuple[str, int], str]
    ) -> None:
        for (protocol, port), who in now.items() - self._said.items():
            about = fields(
                port=f"{port}/{protocol}", service=published[protocol, port], program=who
            )
            log.warning(
                "a published port is another program's on this node: left to it", extra=about
            )
        for protocol, port in self._said.keys() - now.keys():
            log.info(
                "a published port is free again on this node",
                extra=fields(port=f"{port}/{protocol}"),
            )
        self._said = now


def _listening(published: Iterable[tuple[str, int]]) -> Iterator[Listener]:
    for protocol in {protocol for protocol, _ in published}:
        yield from list_listeners(protocol)
