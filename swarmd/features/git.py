"""Read a Git checkout. This is the only module that runs Git.

A checkout's configuration executes code, for example in filters, so root runs Git as the checkout's
owner. Any other user is protected by Git, which refuses a foreign checkout unless it is trusted.
"""

import contextlib
import os
import pwd
import signal
import subprocess
import time
from pathlib import Path
from typing import Any, Final

from swarmd.api.protos.revisions_pb2 import Commit
from swarmd.errors import SwarmError
from swarmd.rules.releases import commits

_COMMIT_SECONDS: Final = 10.0
_NO_GROUP: Final = 65534
_SUBMODULE: Final = b"160000 "
_READ_ONLY: Final = {"GIT_OPTIONAL_LOCKS": "0", "GIT_NO_LAZY_FETCH": "1"}


class GitError(SwarmError):
    """Git could not be started, timed out or failed."""


def find_top(directory: Path) -> Path | None:
    """Return the top of the checkout that contains a resolved directory."""
    candidates = (directory, *directory.parents)
    return next((path for path in candidates if os.path.lexists(path / ".git")), None)


def read_commit(directory: Path) -> Commit | None:
    """Return the commit of a directory that has tracked files, or else None. Raise GitError."""
    directory, deadline = Path(os.path.realpath(directory)), time.monotonic() + _COMMIT_SECONDS
    if (top := find_top(directory)) is None or not run(directory, deadline, "ls-files"):
        return None
    options = ("--max-count=1", "--ignore-missing", "--encoding=UTF-8", "--format=%s")
    output = run(top, deadline, "rev-list", *options, "HEAD", "--").decode(errors="replace")
    if not output:  # There is no commit yet.
        return None
    header, _, subject = output.partition("\n")
    commit_id = header.removeprefix("commit ")
    return commits.bounded(
        Commit(id=commit_id, subject=subject.strip(), is_dirty=_is_dirty(top, deadline))
    )


def _is_dirty(top: Path, deadline: float) -> bool:
    """Visit the submodules here, because Git would enter them without checking their owners."""
    options = ("--porcelain", "--no-renames", "--untracked-files=normal")
    if run(top, deadline, "status", *options, "--ignore-submodules=dirty"):
        return True
    entries = run(top, deadline, "ls-files", "--stage", "-z").split(b"\0")
    names = (entry.partition(b"\t")[2] for entry in entries if entry.startswith(_SUBMODULE))
    paths = (top / os.fsdecode(name) for name in names)
    return any(_is_dirty(path, deadline) for path in paths if find_top(path) == path)


def run(directory: Path, deadline: float, *arguments: str) -> bytes:
    """Return the output of Git in a resolved directory. Raise GitError, also at the deadline."""
    if (top := find_top(directory)) is None:
        raise GitError(f"{directory} is not in a Git checkout")
    try:
        account = _choose_account(top)
        account["env"] |= {**_READ_ONLY, "GIT_CEILING_DIRECTORIES": str(top.parent)}
        is_root = account.get("user") == 0
        distrust = ("-c", "safe.directory=") if is_root else ()
        with subprocess.Popen(  # noqa: S603 - no shell is involved
            ["git", "-c", "core.fsmonitor=", *distrust, *arguments],  # noqa: S607 - the user's Git
            cwd=directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,  # keeps a filter away from the caller's terminal
            **account,
        ) as process:
            try:
                output, errors = process.communicate(timeout=deadline - time.monotonic())
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)
    except subprocess.TimeoutExpired as error:
        raise GitError(f"git {arguments[0]} timed out in {top}") from error
    except OSError as error:
        raise GitError(f"cannot run git in {top}: {error.strerror}") from error
    if process.returncode:
        cause = errors.decode(errors="replace").strip().partition("\n")[0]
        raise GitError(f"git {arguments[0]} failed in {top}: {cause}")
    return bytes(output)


def _choose_account(top: Path) -> dict[str, Any]:
    """Return the user and the variables with which Git runs, as arguments for `Popen`.

    A hook's GIT_DIR would select another repository, and SUDO_UID would make root trust that user.
    """
    if os.geteuid():
        return {"env": {key: os.environ[key] for key in os.environ if not key.startswith("GIT_")}}
    user = top.stat().st_uid or (top / ".git").stat().st_uid
    home, group, groups = "/", _NO_GROUP, []
    with contextlib.suppress(KeyError):
        entry = pwd.getpwuid(user)
        home, group = entry.pw_dir, entry.pw_gid
        groups = os.getgrouplist(entry.pw_name, group)
    environment = {"PATH": os.environ.get("PATH", os.defpath), "HOME": home}
    if not user:  # Root of a user namespace may be unable to set its groups.
        return {"user": user, "env": environment}
    return {"user": user, "group": group, "extra_groups": groups, "env": environment}
