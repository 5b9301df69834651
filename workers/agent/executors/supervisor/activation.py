"""Add a service's sockets to the settings of its program."""

import os
from dataclasses import replace

from swarmd.api.networking.sockets import UnixAddress
from swarmd.api.settings.options import ServiceOptions
from swarmd.system import trusted_paths
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import accessing
from workers.agent.executors.supervisor import account
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.agent.spawn.mount_plan import socket_rule


def add_sockets(
    settings: ProgramSettings, options: ServiceOptions, supervisor_uid: int
) -> ProgramSettings:
    """Return the settings of a new task with its sockets, or raise RejectedError. Blocks."""
    if not options.socket:
        return settings
    settings = replace(
        settings, sockets=list(map(str, options.socket)), socket_stdin=options.socket_stdin
    )
    if not (paths := [item.path for item in options.socket if isinstance(item, UnixAddress)]):
        return settings
    rules = [socket_rule(_resolve(path)) for path in paths]  # for health commands
    is_hidden = options.sandbox or options.private_tmp
    return replace(
        settings,
        socket_access=(*_owner(settings, options, supervisor_uid), options.socket_mode),
        path_rules=settings.path_rules + rules if is_hidden else settings.path_rules,
    )


def _resolve(path: str) -> str:
    """Walk the path here first, so that supervisord never waits for a hung file system."""
    try:
        with accessing(path):
            return trusted_paths.resolve(path)
    except OSError as error:
        raise RejectedError(f"socket {path}: {error.strerror}; choose another path") from error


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
