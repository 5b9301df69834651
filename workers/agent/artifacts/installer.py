"""A helper process that downloads an artifact if necessary, and unpacks it.

    python -m workers.agent.artifacts.installer

A separate process keeps the agent responsive and small, has a memory limit, and can be killed at
any time. It reads one JSON request from standard input. It prints a line for its progress at
intervals, and if it fails, a last line with the reason.
"""

import json
import math
import os
import resource
import sys
import time
from pathlib import Path
from typing import Any, Final

from swarmd.errors import SwarmError
from swarmd.features.artifacts import limits, unpack
from swarmd.state.state_dir import PRIVATE_DIR
from swarmd.system.libc import kill_on_parent_exit

_MAX_DATA_BYTES: Final = 512 << 20  # an archive chooses the size of its headers and dictionary
_REPORT_SECONDS: Final = 0.5
_ROOT_MODE: Final = 0o755  # a program that starts as root may switch to any user
_USER_MODE: Final = 0o750


class _Progress:
    """The printer of progress lines."""

    def __init__(self) -> None:
        self._printed_at = -math.inf

    def report(self, verb: str, done: int, total: int = 0) -> None:
        if time.monotonic() - self._printed_at > _REPORT_SECONDS:
            self._printed_at = time.monotonic()
            _print(f"{verb}: {limits.format_progress(done, total)}")


def install(request: dict[str, Any]) -> None:
    """Create the release's directory and give it to its user. Raise SwarmError on failure."""
    archive, directory, progress = Path(request["archive"]), Path(request["directory"]), _Progress()
    if not archive.exists():
        from swarmd.features.artifacts import download  # noqa: PLC0415 - an upload needs no HTTP

        secret = request["secret"]
        credentials = {} if secret is None else download.credential_headers(bytes.fromhex(secret))
        for chunk in download.save(request["url"], credentials, archive):
            progress.report("downloading", chunk.received, chunk.size)
    uid, gid = request["owner"]
    try:
        directory.mkdir(mode=PRIVATE_DIR)
        unpack.unpack(
            archive,
            request["name"],
            directory,
            (uid, gid),
            lambda done: progress.report("unpacking", done),
        )
        directory.chmod(_USER_MODE if uid else _ROOT_MODE)
        os.chown(directory, uid, gid)
    except OSError as error:
        raise limits.disk_error(error, directory.parent) from error


def _print(line: str) -> None:
    os.write(sys.stdout.fileno(), json.dumps(line).encode() + b"\n")


def main() -> int:
    request = json.load(sys.stdin)
    kill_on_parent_exit()
    if os.getppid() != request["parent"]:
        return 1
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    if hard == resource.RLIM_INFINITY or hard > _MAX_DATA_BYTES:
        resource.setrlimit(resource.RLIMIT_DATA, (_MAX_DATA_BYTES, hard))
    try:
        install(request)
    except SwarmError as error:
        _print(str(error)[:1000])
        return os.EX_CANTCREAT if isinstance(error, limits.NoSpaceError) else os.EX_DATAERR
    return 0


if __name__ == "__main__":
    sys.exit(main())
