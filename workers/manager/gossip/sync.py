"""Who is asked for the members it knows, and who is told of others."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from workers.manager.gossip.messages import EMPTY_MEMBER_LIST, Members

PushPull = Callable[[str, bytes], Awaitable[Members | None]]
_ASKED: Final = 3  # at least: an engine that started again is listed as it was, for a while


async def sync_members(hosts: Iterable[str], tell: PushPull) -> set[str]:
    """Have the engines at these hosts know each other; those that did not answer.

    `tell` gives an engine a list of members, and returns the one that it had, or None. The first
    that answers hears of all that it does not know, and passes it on by itself: so where all know
    each other, a few questions are enough, however many they are.
    """
    first, asked = "", 0
    told, names, known = EMPTY_MEMBER_LIST, set[bytes](), set[str]()
    silent = set()
    for host in hosts:
        if asked >= _ASKED and host in known:
            continue
        answer = await tell(host, told)
        if answer is None:
            silent.add(host)
            continue
        if not first:
            first, told = host, answer.message
        elif not answer.names <= names:
            await tell(first, answer.message)
        asked += 1
        names |= answer.names
        known |= answer.hosts
    return silent
