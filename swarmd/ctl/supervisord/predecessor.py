"""Find, stop and start the supervisord that has run a configuration file so far."""

import contextlib
import os
import pwd
import re
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import psutil

from swarmd.ctl.boot import node_sections
from swarmd.errors import FailedPreconditionError
from swarmd.state.stack_units import drop_in_path
from swarmd.system.service_managers.units import show_unit, systemctl

UNITS: Final = ("supervisor.service", "supervisord.service")
_PROGRAM: Final = re.compile(r"(.*/|supervisor\.)?supervisord(\.py)?")
_IDENTIFIER_FLAG: Final = re.compile(r"\0(?:-[nskt]*i\0?|--id\w*[=\0])([^\0]+)")
_DEFAULT_FILES: Final = (
    "supervisord.conf",
    "etc/supervisord.conf",
    "/etc/supervisord.conf",
    "/etc/supervisor/supervisord.conf",
)
HOLDER: Final = "swarmd.supervisor_unit"
"""The module that the drop-in runs in place of supervisord."""


@dataclass(frozen=True, slots=True)
class Predecessor:
    """How the old supervisord runs. It has no `pid` if only its enabled unit was found."""

    uid: int
    argv: Sequence[str]
    directory: str = "/"
    umask: int = 0o022
    unit: str = ""
    is_user_unit: bool = False
    is_enabled: bool = False
    pid: int = 0
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def title(self) -> str:
        return self.unit or "supervisord"

    @property
    def is_foreground(self) -> bool:
        return any(re.fullmatch(r"-[skt]*n.*|--nod.*", word) for word in self.argv)

    @property
    def has_system_unit(self) -> bool:
        return bool(self.unit) and not self.is_user_unit

    @property
    def identifier(self) -> str:
        """The value of its -i option, or ""."""
        return "".join(_IDENTIFIER_FLAG.findall("\0".join(self.argv))[-1:])

    def stop(self, path: Path) -> None:
        """Stop it and wait for its programs. It would still start at the next boot."""
        with contextlib.suppress(psutil.NoSuchProcess):
            process = find_process(path)
            if self.unit:
                self._systemctl("stop", self.unit)
            if process:
                process.terminate()
                while process.status() != psutil.STATUS_ZOMBIE:
                    psutil.wait_procs([process], timeout=0.05)

    def disable(self) -> None:
        self._systemctl("disable", self.unit)

    def start(self) -> None:
        if self.unit:
            if self.is_user_unit and self.is_enabled:
                self._systemctl("enable", self.unit)
            self._systemctl("start", self.unit)
            return
        identity: dict[str, Any] = {}
        if self.uid != os.getuid():
            user = pwd.getpwuid(self.uid)
            groups = os.getgrouplist(user.pw_name, user.pw_gid)
            identity = {"user": self.uid, "group": user.pw_gid, "extra_groups": groups}
        subprocess.Popen(  # noqa: S603 - the user's own command
            self.argv,
            cwd=self.directory,
            env=self.environment,
            umask=self.umask,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            **identity,
        )

    def _systemctl(self, *arguments: str) -> None:
        systemctl(*_scope(self.uid, self.is_user_unit), *arguments)


def _scope(uid: int, is_user_unit: bool) -> list[str]:
    if not is_user_unit:
        return []
    if uid == os.getuid():
        return ["--user"]
    return ["--user", f"--machine={pwd.getpwuid(uid).pw_name}@"]


def find(path: Path) -> Predecessor | None:
    """Return the supervisord that runs a file now, or will run it at the next boot."""
    if process := find_process(path):
        return _describe(process, path)
    for unit in UNITS:
        properties = show_unit(unit)
        command = re.search(r"argv\[\]=(.*?) ;", properties.get("ExecStart", ""))
        # swarmd disables and blocks the unit of a stack that has been removed.
        is_enabled = properties.get("UnitFileState") == "enabled" or drop_in_path(unit).exists()
        argv = command[1].split() if command else []
        if argv and HOLDER not in argv and is_enabled and _reads(argv, "/", path):
            user = properties.get("User") or "0"
            uid = int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid
            return Predecessor(uid, argv, **read_place(properties), unit=unit, is_enabled=True)
    return None


def read_place(properties: Mapping[str, str]) -> dict[str, Any]:
    """Return the directory and umask with which a system unit starts its process."""
    text = properties.get("WorkingDirectory", "")
    directory = os.path.expanduser(  # noqa: PTH111 - never raises
        re.sub("^~$", f"~{properties.get('User') or 'root'}", text.lstrip("!"))
    )
    is_usable = directory.startswith("/") and (text[0] != "!" or os.path.isdir(directory))  # noqa: PTH112
    return {
        "directory": directory if is_usable else "/",
        "umask": int(properties.get("UMask", "22"), 8),
    }


def find_process(path: Path) -> psutil.Process | None:
    """Return the file's supervisord. One in a container has its own file at the same path."""
    found = {}
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error, OSError):
            if (
                _is_supervisord(process)
                and Path(f"/proc/{process.pid}/ns/pid").samefile("/proc/self/ns/pid")
                and _start_directory(process, path)
            ):
                found[process] = process.ppid()
    pids = [process.pid for process in found]
    daemons = [process for process, parent in found.items() if parent not in pids]  # not its forks
    if len(daemons) > 1:
        raise FailedPreconditionError(
            f"processes {', '.join(map(str, pids))} all run {path}: stop all but one"
        )
    return next(iter(daemons), None)


def _is_supervisord(process: psutil.Process) -> bool:
    return is_supervisord_command(process.cmdline())


def is_supervisord_command(argv: Sequence[str]) -> bool:
    return any(map(_PROGRAM.fullmatch, _program_words(argv)))


def _program_words(argv: Sequence[str]) -> Sequence[str]:
    """Return the program or its script, which rules out wrappers such as sudo."""
    if argv and Path(argv[0]).name.startswith(("python", "pypy", "platform-python")):
        return [word for word in argv[1:] if not word.startswith("-")][:1]
    return argv[:1]


def _start_directory(process: psutil.Process, path: Path) -> str:
    """Return the directory in which its -c option resolves to the file, or ""."""
    directories = (process.cwd(), process.environ().get("PWD", "/"))
    return next((item for item in directories if _reads(process.cmdline(), item, path)), "")


def _reads(argv: Sequence[str], directory: str, path: Path) -> bool:
    prefix = Path(*_program_words(argv)).parent.parent
    defaults = (prefix / "etc/supervisord.conf", prefix / "supervisord.conf", *_DEFAULT_FILES)
    names = node_sections.conf_arguments(argv) or defaults
    file = next(filter(os.path.exists, (Path(directory, name) for name in names)), None)
    return file is not None and os.path.realpath(file) == os.path.realpath(path)


def _describe(process: psutil.Process, path: Path) -> Predecessor:
    cgroup, status = (Path(f"/proc/{process.pid}/{n}").read_text() for n in ("cgroup", "status"))
    uid, is_user_unit = process.uids().real, "/user@" in cgroup
    unit = "".join(re.findall(r"(?m)^\d+:(?:name=systemd)?:.*/([^/\n]+\.service)$", cgroup)[:1])
    properties = show_unit(*_scope(uid, is_user_unit), "--", unit) if unit else {}
    main = int(properties.get("MainPID", -1))
    is_wrapped = main == process.ppid() and not _is_supervisord(psutil.Process(main))
    # Otherwise, the unit is that of cron, a login or another supervisord.
    if not (main == process.pid or ("supervisor" in unit and (is_wrapped or not main))):
        unit, properties = "", {}
    return Predecessor(
        uid=uid,
        argv=process.cmdline(),
        directory=_start_directory(process, path),
        umask=int("".join(re.findall(r"(?m)^Umask:\s*(\d+)", status)) or "22", 8),
        unit=unit,
        is_user_unit=is_user_unit,
        is_enabled=properties.get("UnitFileState") in ("enabled", "generated"),
        pid=process.pid,
        environment=process.environ(),
    )
