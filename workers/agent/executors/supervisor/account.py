"""Resolve a task's user, group and supplementary groups from names or numeric IDs."""

import grp
import os
import pwd
from collections.abc import Sequence
from dataclasses import dataclass

from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import accessing


@dataclass(frozen=True, slots=True)
class Account:
    """The resolved identity that a task runs as."""

    uid: int
    gid: int
    groups: tuple[int, ...]
    name: str
    home: str


@accessing("the user database")
def resolve(user: str, groups: Sequence[str], supervisor_uid: int) -> Account:
    """Resolve `user` or `user:group`. An empty value means the user that runs supervisord.

    Raise RejectedError if the account does not exist or supervisord cannot switch to it.
    """
    username, _, group = user.partition(":")
    username = username or str(supervisor_uid)
    entry = _lookup_user(username)
    # If swarmd runs in a container, its own UID may have no passwd entry.
    is_supervisor_user = username == str(supervisor_uid)
    if entry is None and not (username.isdigit() and (group or is_supervisor_user)):
        hint = "; a numeric ID also requires a group, as in 1000:1000" if username.isdigit() else ""
        raise RejectedError(f"user: there is no user {username} on this host{hint}")
    uid = entry.pw_uid if entry else int(username)
    default_gid = entry.pw_gid if entry else os.getgid()
    gid = lookup_group(group) if group else default_gid
    member_groups = os.getgrouplist(entry.pw_name, gid) if entry else [gid]
    account = Account(
        uid=uid,
        gid=gid,
        groups=tuple(dict.fromkeys([*member_groups, *(lookup_group(name) for name in groups)])),
        name=entry.pw_name if entry else username,
        home=entry.pw_dir if entry else "/",
    )
    _check_permitted(account, supervisor_uid, is_explicit=bool(user or groups))
    if supervisor_uid and group and gid != os.getgid():
        raise RejectedError(f"user: cannot switch to group {group}: swarmd does not run as root")
    return account


def reject_root_alias(user: str, account: Account) -> None:
    """Raise RejectedError if a name other than root has UID 0, which managers cannot know."""
    name = user.partition(":")[0]
    if account.uid == 0 and name not in ("", "0", "root"):
        raise RejectedError(
            f"user: {name} has user ID 0 on this host; to run a sandbox as root, use --user root"
        )


def _check_permitted(account: Account, supervisor_uid: int, *, is_explicit: bool) -> None:
    if supervisor_uid == 0 or not is_explicit:
        return
    if account.uid != supervisor_uid:
        raise RejectedError(
            f"user: supervisord runs as {supervisor_uid} and cannot run a program as {account.uid}"
        )
    current_groups = {os.getgid(), *os.getgroups()}
    if not {account.gid, *account.groups} <= current_groups:
        raise RejectedError("groups: supervisord is not root, so it cannot change groups")


def _lookup_user(name: str) -> pwd.struct_passwd | None:
    try:
        return pwd.getpwuid(int(name)) if name.isdigit() else pwd.getpwnam(name)
    except KeyError:
        return None


def lookup_group(name: str) -> int:
    if name.isdigit():
        return int(name)
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        raise RejectedError(f"groups: there is no group {name or '(empty)'} on this host") from None
