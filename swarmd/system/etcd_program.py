"""Find the etcd executable and check its version."""

import functools
import re
import shutil
import subprocess
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmd.errors import CannotBootError
from swarmd.system.distribution import ETCD_RELEASES, install_hint

MIN_VERSION: Final = (3, 4)  # the first with learners, which let a manager join safely
_VERSION: Final = re.compile(r"etcd Version: (\d+)\.(\d+)\.(\d+)")
_TIMEOUT_SECONDS: Final = 10
# Not a package, because the unusable program may have come from one.
_REPLACE: Final = f"replace it with a release from {ETCD_RELEASES}"
_version_lock = threading.Lock()


class NoUsableEtcdError(CannotBootError):
    """etcd is missing, broken or too old. The message includes the fix for this host."""

    def __init__(self, problem: str, fix: str) -> None:
        super().__init__(f"{problem}. Fix: {fix}")
        self.problem = problem
        self.fix = fix


@dataclass(frozen=True, slots=True)
class EtcdProgram:
    """The program's path, and its version, such as `3.4.23`."""

    path: str
    version: str


def find_etcd() -> EtcdProgram:
    """Find a supported etcd, or raise NoUsableEtcdError with installation instructions.

    This blocks while `etcd --version` runs. The result is cached until the file changes.
    """
    path = shutil.which("etcd")
    if path is None:
        problem = "a cluster with several managers needs etcd, which is not on PATH"
        raise NoUsableEtcdError(problem, install_hint("etcd"))
    try:
        info = Path(path).stat()
        with _version_lock:
            version = _read_version(path, info.st_mtime_ns, info.st_size)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NoUsableEtcdError(f"{path} does not report its version: {error}", _REPLACE) from error
    if not version or tuple(map(int, version.split(".")[:2])) < MIN_VERSION:
        minimum = ".".join(map(str, MIN_VERSION))
        description = version or "of an unknown version"
        problem = f"{path} is etcd {description}: {minimum} or newer is needed"
        raise NoUsableEtcdError(problem, _REPLACE)
    return EtcdProgram(path, version)


def require_etcd(store: str) -> EtcdProgram:
    """Find etcd like `find_etcd`, but raise CannotBootError if the --store option is sqlite."""
    if store == "sqlite":
        raise CannotBootError(
            "multiple managers require etcd, but this node was started with "
            "--store sqlite: start it without that option"
        )
    return find_etcd()


def etcd_unavailable_reason(store: str) -> str:
    """Return the error message of `require_etcd`, or "" if etcd can be used."""
    try:
        require_etcd(store)
    except CannotBootError as error:
        return str(error)
    return ""


@functools.lru_cache(maxsize=1)
def _read_version(path: str, _mtime: int, _size: int) -> str:
    """Return the version that the program prints, if any. May raise OSError or TimeoutExpired."""
    command = [path, "--version"]
    result = subprocess.run(command, capture_output=True, check=False, timeout=_TIMEOUT_SECONDS)  # noqa: S603
    match = _VERSION.search(result.stdout.decode(errors="replace"))
    return ".".join(match.groups()) if match else ""
