"""Identify the Unix user of a client of a user socket, and pass that identity in call metadata."""

import asyncio
import contextlib
import grp
import json
import os
import pwd
import socket
from collections.abc import Iterable
from typing import Any, Final

from swarmd.errors import InvalidArgumentError
from swarmd.rpc.sockets import peer_uid
from swarmd.security.identity import UnixAccount

_KEY: Final = "unix-account-bin"


async def lookup_peer(connection: socket.socket) -> UnixAccount:
    """Return the account at the other end of a Unix socket."""
    return await lookup(peer_uid(connection))


async def lookup(uid: int) -> UnixAccount:
    """Return the current name and groups of a user. Nothing is cached, since UIDs are reused."""
    return await asyncio.to_thread(_lookup, uid)


def _lookup(uid: int) -> UnixAccount:
    try:
        entry = pwd.getpwuid(uid)
    except KeyError:
        return UnixAccount(f"UID {uid}")  # no grant can name it
    groups = set()
    for gid in os.getgrouplist(entry.pw_name, entry.pw_gid):
        with contextlib.suppress(KeyError):
            groups.add(grp.getgrgid(gid).gr_name)
    return UnixAccount(entry.pw_name, frozenset(groups))


def encode(account: UnixAccount) -> tuple[str, bytes]:
    """Return the metadata entry that limits a call to the roles of an account."""
    return _KEY, json.dumps([account.user, *sorted(account.groups)]).encode()


def decode(metadata: Iterable[tuple[str, Any]]) -> UnixAccount | None:
    """Return the account in a call's metadata. An invalid entry is an error, not an admin."""
    for key, value in metadata:
        if key == _KEY:
            try:
                user, *groups = map(str, json.loads(value))
            except (TypeError, ValueError) as error:
                raise InvalidArgumentError(f"invalid {_KEY} metadata") from error
            return UnixAccount(user, frozenset(groups))
    return None
