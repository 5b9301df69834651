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

MIN_VERSION: Final = (3, 4)  # the first with learners, which let a manager join safely
_VERSION: Final = re.compile(r"etcd Version: (\d+)\.(\d+)\.(\d+)")
_TIMEOUT_SECONDS: Final = 10
_version_lock = threading.Lock()


@dataclass(frozen=True, slots=True)
class EtcdProgram:
    """The program's path, and its version, such as `3.4.23`."""

    path: str
    version: str


def find_etcd() -> EtcdProgram:
    """Find a supported etcd, or raise CannotBootError with installation instructions.

    This blocks while `etcd --version` runs. The result is cached until the file changes.
    """
    path = shutil.which("etcd")
    if path is None:
        message = (
            "a cluster with several managers needs etcd, which is not on PATH: "
            "install it (Debian: apt install etcd-server)"
        )
        raise CannotBootError(message)
    try:
        info = Path(path).stat()
        with _version_lock:
            version = _read_version(path, info.st_mtime_ns, info.st_size)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotBootError(f"{path} does not report its version: {error}") from error
    if not version or tuple(map(int, version.split(".")[:2])) < MIN_VERSION:
        minimum = ".".join(map(str, MIN_VERSION))
        description = version or "of an unknown version"
        raise CannotBootError(f"{path} is etcd {description}: {minimum} or newer is needed")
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
