"""The algorithm that merges the member lists of Docker Engines."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from workers.manager.gossip.messages import EMPTY_MEMBER_LIST, Members

PushPull = Callable[[str, bytes], Awaitable[Members | None]]
_MIN_CONTACTS: Final = 3  # a restarted engine stays listed under its old name for a while


async def sync_members(hosts: Iterable[str], push_pull: PushPull) -> set[str]:
    """Introduce the engines to each other and return the hosts that did not respond.

    `push_pull` sends a member list to an engine and returns its previous list, or None on failure.
    The first engine to respond is sent all members that it lacks and spreads them by gossip. A
    connected cluster of any size therefore needs only a few exchanges.
    """
    first, contacted = "", 0
    message, names, known = EMPTY_MEMBER_LIST, set[bytes](), set[str]()
    unreachable = set()
    for host in hosts:
        if contacted >= _MIN_CONTACTS and host in known:
            continue
        members = await push_pull(host, message)
        if members is None:
            unreachable.add(host)
            continue
        if not first:
            first, message = host, members.message
        elif not members.names <= names:
            await push_pull(first, members.message)
        contacted += 1
        names |= members.names
        known |= members.hosts
    return unreachable
