"""Give a task a private /etc/resolv.conf that resolves service names.

Only tasks on overlay networks get one. It is mounted in the task's mount namespace, so the host's
file is unchanged. If the host replaces its file, the kernel drops the mount and it is restored.

glibc bypasses resolv.conf if it delegates lookups to systemd-resolved or nscd, so these tasks also
get an nsswitch.conf that queries DNS first and an environment that bypasses nscd.
"""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from swarmd.state.task_dirs import TaskDirs
from swarmd.system.sandbox import mounts

RESOLV_CONF: Final = Path("/etc/resolv.conf")
NSSWITCH_CONF: Final = Path("/etc/nsswitch.conf")
_NSCD_SOCKET: Final = Path("/var/run/nscd/socket")
_HOSTS_LINE: Final = re.compile(r"^[ \t]*hosts[ \t]*:([^#\n]*)", re.MULTILINE)
_SOURCE: Final = re.compile(r"(?P<name>[\w-]+)(?:\s*\[[^]]*\])*")  # with its actions
_INHERITED_KEYWORDS: Final = ("search", "domain", "options", "sortlist")
_OPTIONS: Final = "options ndots:0 timeout:2 attempts:5"
"""Query short names before applying the search list, and retry while the DNS server restarts."""


def render(address: str, host_config: str) -> str:
    """Return a resolv.conf with the given nameserver and the host's search list and options."""
    inherited = [line for line in host_config.splitlines() if line.startswith(_INHERITED_KEYWORDS)]
    return "\n".join([f"nameserver {address}", *inherited, _OPTIONS, ""])


def prefer_dns(nsswitch: str) -> str:
    """Return an nsswitch.conf in which the `hosts` database uses `dns`, ahead of `resolve`."""
    return _HOSTS_LINE.sub(_reorder_sources, nsswitch)


def _reorder_sources(line: re.Match[str]) -> str:
    sources = {source["name"]: source[0] for source in _SOURCE.finditer(line[1])}
    names = list(sources)
    position = names.index("resolve") if "resolve" in names else len(names)
    if "dns" in names[:position]:
        return line[0]
    # systemd-resolved also serves /etc/hosts, which must still take precedence over DNS.
    ordered = dict.fromkeys([*names[:position], "files", "dns", *names[position:]])
    sources |= {"files": "files", "dns": "dns"}
    return "hosts: " + " ".join(sources[name] for name in ordered)


def environment() -> dict[str, str]:
    """Return the variables that make glibc bypass nscd for host names, if nscd is running."""
    if not _NSCD_SOCKET.exists():
        return {}
    # Setting LOCALDOMAIN has that effect. It replaces the search list, so repeat the host's.
    lists = re.findall(r"^(?:search|domain)[ \t]+(.*)", _read_optional(RESOLV_CONF), re.MULTILINE)
    return {"LOCALDOMAIN": lists[-1] if lists else ""}


def write(dirs: TaskDirs, task_id: str, address: str) -> list[tuple[str, str, bool]]:
    """Write the task's files and return their mounts. Raise OSError without a host resolv.conf."""
    files = {RESOLV_CONF: render(address, RESOLV_CONF.read_text(errors="replace"))}
    nsswitch = _read_optional(NSSWITCH_CONF)
    if (reordered := prefer_dns(nsswitch)) != nsswitch:
        files[NSSWITCH_CONF] = reordered
    return [
        (str(dirs.write(task_id, target.name, content.encode(), 0o644)), str(target), True)
        for target, content in files.items()
    ]


def linked_path() -> str:
    """Return the directory in which a DNS service replaces resolv.conf, or else the file itself."""
    path = Path(os.path.realpath(RESOLV_CONF))
    if path == RESOLV_CONF:
        return ""
    return str(path.parent if Path("/run") in path.parent.parents else path)


def host_files() -> set[Path]:
    """Return the paths whose replacement can remove a task's mounts."""
    files = (RESOLV_CONF, NSSWITCH_CONF)
    return {*files, *(Path(os.path.realpath(path)) for path in files)}


def restore(dirs: TaskDirs, task_id: str, pid: int) -> None:
    """Restore the mounts that a process has lost, or raise MountError.

    This runs no program in the process's mount namespace, where the task could have replaced it.
    """
    lost = []
    for target in (RESOLV_CONF, NSSWITCH_CONF):
        source = dirs.find(task_id, target.name)
        expected, actual = _inode(source), _inode(Path(f"/proc/{pid}/root{target}"))
        if expected and actual and expected != actual:
            lost.append((str(source), str(target)))
    if lost:
        with ThreadPoolExecutor(1) as thread:  # The thread stays in the namespace until it exits.
            thread.submit(mounts.bind_files, pid, lost).result()


def _inode(path: Path) -> tuple[int, int] | None:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _read_optional(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except FileNotFoundError:
        return ""
