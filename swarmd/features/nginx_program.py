"""Find the nginx executable, and inspect the processes of a node's own nginx."""

import contextlib
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

import psutil

from swarmd.errors import SwarmError
from swarmd.rules.networking.proxy_settings import MIN_NGINX, PORTS
from swarmd.rules.runtime.host_tasks import DEFAULT_PATH
from swarmd.system.network.proc_sockets import bound_sockets, open_files
from swarmd.system.network.socket_owners import find_owners

PID_FILE: Final = "nginx.pid"
_TIMEOUT_SECONDS: Final = 60.0
# Shared memory also counts as deleted, but is not private code.
_DELETED_CODE: Final = re.compile(r"^\S+ r-xp [^/\n]+(/(?!memfd:).*) \(deleted\)$", re.MULTILINE)


class NoUsableNginxError(SwarmError):
    """nginx is missing, broken or too old. The message includes the fix."""

    def __init__(self, problem: str, fix: str) -> None:
        super().__init__(f"{problem}: {fix}")
        self.problem = problem
        self.fix = fix


def which(name: str) -> str | None:
    """Search PATH and the system's directories. Links are kept, because upgrades change them."""
    path = shutil.which(name, path=f"{os.environ.get('PATH') or os.defpath}:{DEFAULT_PATH}")
    return path and os.path.abspath(path)  # noqa: PTH100


def find_nginx() -> tuple[str, tuple[int, ...]]:
    """Return the path and the version, which is empty if unknown, or raise NoUsableNginxError."""
    if (path := which("nginx")) is None:
        fix = "run `apt install nginx && systemctl disable --now nginx`"
        raise NoUsableNginxError(f"nginx {MIN_NGINX} or later is not installed", fix)
    try:
        result = subprocess.run(  # noqa: S603 - a fixed program
            [path, "-v"], capture_output=True, check=False, timeout=_TIMEOUT_SECONDS
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NoUsableNginxError(f"cannot run {path}: {error}", "reinstall nginx") from error
    output = result.stderr.decode(errors="replace").strip()
    if result.returncode:
        reason = output or f"exit status {result.returncode}"
        raise NoUsableNginxError(f"cannot run {path}: {reason}", "reinstall nginx")
    if (version := re.search(r"/(\d+\.\d+\.\d+)", output)) is None:
        return path, ()
    if _parse(version[1]) < _parse(MIN_NGINX):
        raise NoUsableNginxError(
            f"{path} is nginx {version[1]}, but the proxy needs {MIN_NGINX} or later",
            "install a package from https://nginx.org/en/linux_packages.html",
        )
    return path, _parse(version[1])


def _parse(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def runs_in(process: psutil.Process, directory: Path) -> bool:
    """Return whether the process is an nginx with this resolved working directory."""
    with contextlib.suppress(psutil.Error):
        return process.name() == "nginx" and process.cwd() == str(directory)
    return False


def find_master(directory: Path) -> psutil.Process | None:
    """Return the current master process of the nginx in a node's directory."""
    with contextlib.suppress(OSError, ValueError, psutil.Error):
        process = psutil.Process(int((directory / PID_FILE).read_text()))
        return process if runs_in(process, directory.resolve()) else None
    return None


def find_listening_master(directory: Path) -> psutil.Process | None:
    """Return that process only if it has the proxy's ports, which it closes before it exits."""
    with contextlib.suppress(OSError):
        if master := find_master(directory):
            files, sockets = set(open_files(master.pid)), bound_sockets("tcp", master.pid)
            ports = {item.port for item in sockets if f"socket:[{item.inode}]" in files}
            return master if ports.issuperset(PORTS) else None
    return None


def find_conflict(directory: Path) -> tuple[str, str] | None:
    """Return the problem and its fix if another program listens on one of the proxy's ports."""
    ports = {
        str(item.inode): item.port for item in bound_sockets("tcp", "self") if item.port in PORTS
    }
    for inode, owner in sorted(find_owners(ports).items(), key=lambda item: ports[item[0]]):
        with contextlib.suppress(psutil.NoSuchProcess):
            if not runs_in(psutil.Process(owner.lineage[0]), directory.resolve()):
                fix = "stop it, or exclude this node with the proxy's --constraint"
                if owner.name == "nginx" and not owner.program_id:
                    fix = "if it is the package's default, run `systemctl disable --now nginx`"
                return f"{owner} already listens on port {ports[inode]}", fix
    return None


def replaced_files(process: psutil.Process) -> list[str]:
    """Return the program, libraries and modules of a process that have been replaced on disk."""
    with contextlib.suppress(OSError):
        maps = Path(f"/proc/{process.pid}/maps").read_text(errors="replace")
        return sorted(set(_DELETED_CODE.findall(maps)))
    return []
