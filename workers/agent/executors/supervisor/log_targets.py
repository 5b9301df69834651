"""Resolve a task's log driver to the targets that supervisord copies its output to."""

import contextlib
import errno
import os
import socket
from dataclasses import replace
from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules import supervisor_programs
from swarmd.rules.runtime import host_tasks, log_drivers
from swarmd.state.unit_view import UnitView
from swarmd.system.files import log_paths
from swarmd.system.files.file_access import User
from swarmd.system.files.trusted_paths import UnsafePathError
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import HungPathError, TaskCalls, accessing
from workers.agent.executors.supervisor import program
from workers.agent.executors.supervisor.messages import LogTarget, ProgramSettings, link_user

_DISK_ERRORS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO})
_CHECK_SECONDS: Final = 1.0


def resolve(task: api.Task, node: api.Node) -> list[LogTarget]:
    """Return the task's targets, or raise RejectedError. Blocks, which supervisord must not do."""
    driver = program.log_driver(task)
    if driver.name not in log_drivers.FORWARDING:
        return []
    try:
        if driver.name == log_drivers.FILE:
            return _files(driver, task, node)
        return _sockets(driver, task, node)
    except InvalidArgumentError as error:
        raise RejectedError(str(error)) from error


def _files(driver: api.Driver, task: api.Task, node: api.Node) -> list[LogTarget]:
    max_bytes, backups = host_tasks.file_rotation(driver)
    targets = []
    for stream, template in log_drivers.file_paths(driver).items():
        path = log_drivers.check_path(log_drivers.expand("path", template, task, node))
        mode = supervisor_programs.log_mode(path, task.service_annotations)
        targets.append(
            LogTarget(
                stream, log_drivers.FILE, path, max_bytes=max_bytes, backups=backups, mode=mode
            )
        )
    return targets


async def check_files(
    settings: ProgramSettings, calls: TaskCalls, view: UnitView
) -> tuple[ProgramSettings, str]:
    """Return the settings with `log_links` and without unsafe files, and a warning about those.

    Raise RejectedError if a file cannot be written for another reason.
    """
    user, warning = link_user(settings), ""
    files = (target for target in settings.log_targets if target.protocol == log_drivers.FILE)
    with contextlib.suppress(HungPathError):  # A stalled disk must not stop the task.
        for path, mode in sorted({(target.address, target.mode) for target in files}):
            try:
                linked = await calls.run(
                    _check_writable, path, mode, user, view, seconds=_CHECK_SECONDS
                )
            except UnsafePathError as error:
                safe = [target for target in settings.log_targets if target.address != path]
                settings = replace(settings, log_targets=safe)
                warning = log_paths.describe_fallback(path, error)
                continue
            if linked and view.rules:  # The link could point out of the view after this check.
                targets = [
                    replace(target, address=linked) if target.address == path else target
                    for target in settings.log_targets
                ]
                settings = replace(settings, log_targets=targets)
            elif linked:
                settings = replace(settings, log_links=True)
    return settings, warning


def _check_writable(path: str, mode: int, user: User | None, view: UnitView) -> str:
    """Return the file's real path if it is behind a user's link, or else "".

    Raise UnsafePathError or RejectedError.
    """
    linked = ""
    try:
        view.check(path)  # before any directory is created
        place = log_paths.locate(path, user)
        try:
            if place.is_behind_user_link:
                view.check(linked := place.real_path())
            os.close(log_paths.open_file(place.directory, place.name, mode=mode))
        finally:
            os.close(place.directory)
    except OSError as error:
        if error.errno in _DISK_ERRORS:  # Nor must a failing one.
            return linked
        if isinstance(error, UnsafePathError):
            raise
        raise RejectedError(f"log_driver: cannot write to {path}: {error.strerror}") from error
    return linked


def _sockets(driver: api.Driver, task: api.Task, node: api.Node) -> list[LogTarget]:
    receiver = log_drivers.receiver(driver)
    tag = log_drivers.expand("tag", log_drivers.tag_template(driver), task, node)
    address = receiver.host if receiver.protocol == "unix" else _ip_address(receiver.host)
    return [
        LogTarget(
            stream,
            receiver.protocol,
            address,
            port=receiver.port,
            format=receiver.format,
            facility=receiver.facility,
            tag=log_drivers.check_tag(tag),
            hostname="".join(node.description.hostname.split()),
        )
        for stream in ("stdout", "stderr")
    ]


def _ip_address(host: str) -> str:
    try:
        with accessing(f"the DNS server for {host}"):
            addresses = socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError) as error:
        raise RejectedError(f"log_driver: cannot resolve syslog host {host}: {error}") from error
    # Prefer IPv4, because only one address is tried and many servers do not listen on IPv6.
    return str(min(addresses, key=lambda address: address[0] != socket.AF_INET)[4][0])
