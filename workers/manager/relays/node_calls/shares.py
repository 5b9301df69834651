"""Divide a node's calls among the users, so that none of them can block the others."""

from collections.abc import Collection
from typing import Final, NamedTuple

from swarmd.errors import ResourceExhaustedError

MAX_ADMIN_CALLS: Final = 64
MAX_CALLS_PER_USER: Final = 32
BUSY_CALLS: Final = 128
"""From this many calls of limited users on, each of them gets only GUARANTEED_CALLS."""
GUARANTEED_CALLS: Final = 4
MAX_LIMITED_CALLS: Final = 384  # with the admins' calls, half of an agent's budget for streams


class Owner(NamedTuple):
    """The client of a call. The control socket and the leader itself have no user."""

    user: str = ""
    is_admin: bool = True


def check(owner: Owner, others: Collection[Owner], node_name: str) -> None:
    """Raise ResourceExhaustedError unless a node with these open calls can take another one."""
    own = sum(other.user == owner.user for other in others)
    pool = sum(other.is_admin == owner.is_admin for other in others)
    if owner.user and own >= MAX_CALLS_PER_USER:
        usage = f"{own} open calls of user {owner.user}"
    elif owner.is_admin and pool >= MAX_ADMIN_CALLS:
        usage = f"{pool} open calls of admins"
    elif pool >= MAX_LIMITED_CALLS or (pool >= BUSY_CALLS and own >= GUARANTEED_CALLS):
        usage = f"{pool} open calls of users, including {own} of {owner.user}"
    else:
        return
    raise ResourceExhaustedError(f"{node_name} already has {usage}: close some and try again")
