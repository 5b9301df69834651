"""Open the socket of a local manager, with only the standard library."""

import grp
import json
import os
import pwd
import socket
import stat
from pathlib import Path

from swarmd.errors import PermissionDeniedError, UnavailableError
from swarmd.state import locations


def connect(path: str, seconds: float) -> socket.socket:
    """Connect to a control socket, or raise UnavailableError or PermissionDeniedError."""
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(seconds)
        connection.connect(choose_socket(path))
    except OSError as error:
        connection.close()
        if isinstance(error, PermissionError):
            raise PermissionDeniedError(describe_permission_error(path)) from error
        raise UnavailableError(describe_connect_error(path, error)) from error
    return connection


def invoking_user() -> str:
    """Return the name of the user who ran this command, or who ran sudo."""
    try:
        user = pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        user = str(os.getuid())
    return os.environ.get("SUDO_USER") or user if os.getuid() == 0 else user


def choose_socket(path: str) -> str:
    """Return the user socket if this user can only open that one, and otherwise `path`."""
    if os.access(path, os.W_OK, effective_ids=True) or not os.path.exists(path):  # noqa: PTH110 - never raises
        return path
    from swarmd.config import user_socket  # noqa: PLC0415 - slow to import

    fallback = str(user_socket(path))
    return fallback if os.access(fallback, os.W_OK, effective_ids=True) else path


def describe_permission_error(path: str) -> str:
    """Name the socket's owner and explain how to get access."""
    try:
        info = Path(path).stat()
        owner = pwd.getpwuid(info.st_uid).pw_name
        group = grp.getgrgid(info.st_gid).gr_name
        user = invoking_user()
    except (OSError, KeyError):
        return f"permission denied for {path}: run this as the user who runs swarmd (sudo)"
    sudo = "sudo" if info.st_uid == 0 else f"sudo -u {owner}"
    if not info.st_mode & stat.S_IWGRP or group == "root":
        return f"{path} belongs to {owner}: run this with {sudo}"
    return (
        f"{path} belongs to {owner} and group {group}: run this with {sudo}, or join the group:"
        f" sudo usermod -aG {group} {user} (and log in again)"
    )


def describe_connect_error(path: str, error: OSError) -> str:
    if manager := _find_worker_manager(path):
        return f"this node is a worker: run swarmctl on a manager ({manager})"
    reason = error.strerror or error
    return (
        f"cannot connect to swarmd at {path}: is it running? Check `swarmd status`, or"
        f" run `swarmd start` ({reason})"
    )


def _find_worker_manager(path: str) -> str:
    """If the socket path belongs to a worker node, return the address of its manager.

    The node's status file is read from the default state directory or from one next to the socket.
    """
    default_dir = os.environ.get("SWARMD_STATE_DIR") or locations.default().state_dir
    for state_dir in (Path(default_dir), Path(path).parent / "state"):
        try:
            report = json.loads((state_dir / "run" / "node.json").read_bytes())
            if report["control_api"] == path and report["role"] == "worker":
                managers = [process["facts"].get("manager", "") for process in report["processes"]]
                return next(filter(None, managers), "no manager is known yet")
        except (OSError, ValueError, KeyError):
            continue
    return ""
