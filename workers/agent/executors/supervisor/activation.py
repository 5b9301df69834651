"""Add a service's sockets to the settings of its program."""

import contextlib
import errno
import os
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from swarmd.rules.networking.sockets import UnixAddress
from swarmd.rules.settings.options import ServiceOptions
from swarmd.state.unit_view import UnitView
from swarmd.system.files import log_paths, trusted_paths
from swarmd.system.sandbox.mount_plan import socket_rule
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import accessing
from workers.agent.executors.supervisor import account
from workers.agent.executors.supervisor.messages import ProgramSettings, link_user


class _Place(NamedTuple):
    path: str
    is_linked: bool
    """Whether it is behind a user's link, such as a release's `current`."""


def add_sockets(
    settings: ProgramSettings, options: ServiceOptions, supervisor_uid: int, view: UnitView
) -> ProgramSettings:
    """Return the settings of a new task with its sockets, or raise RejectedError. Blocks."""
    if not options.socket:
        return settings
    paths = {
        item.path: _resolve(item.path, settings, view)
        for item in options.socket
        if isinstance(item, UnixAddress)
    }
    # The plugin follows no user's link. Programs such as Puma expect any other path unchanged.
    addresses = [str(item) for item in options.socket]
    addresses = [
        paths[key].path if key in paths and paths[key].is_linked else key for key in addresses
    ]
    settings = replace(settings, sockets=addresses, socket_stdin=options.socket_stdin)
    if not paths:
        return settings
    rules = [socket_rule(place.path) for place in paths.values()]  # for health commands
    is_hidden = options.sandbox or options.private_tmp
    return replace(
        settings,
        socket_access=(*_owner(settings, options, supervisor_uid), options.socket_mode),
        path_rules=settings.path_rules + rules if is_hidden else settings.path_rules,
    )


def _resolve(path: str, settings: ProgramSettings, view: UnitView) -> _Place:
    """Walk the path here first, so that supervisord never waits for a hung file system."""
    try:
        with accessing(path):
            try:
                return _Place(trusted_paths.resolve(path), is_linked=False)
            except trusted_paths.UnsafePathError:
                if settings.sandbox:  # it could direct the socket out of its sandbox
                    raise
            view.check(path)  # before any directory is created
            view.check(real_path := _follow_release_link(path, settings))
            return _Place(real_path, is_linked=True)
    except OSError as error:
        raise RejectedError(f"socket {path}: {error.strerror}; choose another path") from error


def _follow_release_link(path: str, settings: ProgramSettings) -> str:
    """Follow a user's link to a directory that this user or the task's user owns."""
    with contextlib.suppress(OSError):
        place = log_paths.locate(path, link_user(settings))
        try:
            return place.real_path()
        finally:
            os.close(place.directory)
    owner = Path(path).parent.stat().st_uid
    real_path = trusted_paths.resolve(path, owner=owner)
    if Path(real_path).parent.stat().st_uid != owner:  # the link has just changed
        raise trusted_paths.UnsafePathError(errno.EPERM, "it points to another user's directory")
    return real_path


@accessing("the user database")
def _owner(
    settings: ProgramSettings, options: ServiceOptions, supervisor_uid: int
) -> tuple[int, int]:
    user, group = options.socket_owner
    uid, gid = settings.uid, settings.gid
    if user:
        owner = account.resolve(f"{user}:{group}", (), supervisor_uid=0)
        uid, gid = owner.uid, owner.gid
    elif group:
        gid = account.lookup_group(group)
    is_own = uid == supervisor_uid and gid in (settings.gid, os.getgid(), *os.getgroups())
    if supervisor_uid and not is_own:
        raise RejectedError(
            "user: a node without root can give a socket only to its own user and groups; change"
            " --socket-owner, or use --socket-mode 666 in a directory that limits access"
        )
    return uid, gid
