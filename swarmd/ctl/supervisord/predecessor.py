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

from swarmd.errors import FailedPreconditionError
from swarmd.system.units import show_unit, systemctl

_UNITS: Final = ("supervisor.service", "supervisord.service")
_PROGRAM: Final = re.compile(r"(.*/|supervisor\.)?supervisord(\.py)?")
_FILE_FLAG: Final = re.compile(r"\0(?:-[nskt]*c\0?|--conf\w*[=\0])([^\0]+)")
_DEFAULT_FILES: Final = (
    "supervisord.conf",
    "etc/supervisord.conf",
    "/etc/supervisord.conf",
    "/etc/supervisor/supervisord.conf",
)
# A started unit would run every program a second time, and its ExecStop would stop swarmd's.
_DROP_IN: Final = """\
[Unit]
Description=Replaced by swarmd: run "swarmd rollback --to supervisord {stack}"
AssertPathExists=!{path}

[Service]
TimeoutStopSec=infinity
"""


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

    def stop(self, path: Path, stack: str) -> None:
        """Stop it and wait for its programs. It would still start at the next boot."""
        with contextlib.suppress(psutil.NoSuchProcess):
            process = find_process(path)
            if self.unit:
                self._block("/run", stack)
                self._systemctl("stop", self.unit)
            if process:
                process.terminate()
                while process.status() != psutil.STATUS_ZOMBIE:
                    psutil.wait_procs([process], timeout=0.05)

    def disable(self, stack: str) -> None:
        if self.unit:
            self._block("/etc", stack)
            self._systemctl("disable", self.unit)

    def start(self) -> None:
        """Undo `stop` and `disable`."""
        if self.unit:
            for root in () if self.is_user_unit else ("/run", "/etc"):
                self._drop_in(root).unlink(missing_ok=True)
                with contextlib.suppress(OSError):
                    self._drop_in(root).parent.rmdir()
            self._systemctl("daemon-reload")
            if self.is_enabled:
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

    def _drop_in(self, root: str) -> Path:
        return Path(root, "systemd/system", f"{self.unit}.d", "swarmd.conf")

    def _block(self, root: str, stack: str) -> None:
        if not self.is_user_unit:
            path = self._drop_in(root)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(_DROP_IN.format(stack=stack, path=path))
            self._systemctl("daemon-reload")

    def _systemctl(self, *arguments: str) -> None:
        systemctl(*_scope(self.uid, self.is_user_unit), *arguments)


def _scope(uid: int, is_user_unit: bool) -> list[str]:
    if not is_user_unit:
        return []
    return ["--user"] + [f"--machine={pwd.getpwuid(uid).pw_name}@"] * (uid != os.getuid())


def find(path: Path) -> Predecessor | None:
    """Return the supervisord that runs a file now, or will run it at the next boot."""
    if process := find_process(path):
        return _describe(process, path)
    for unit in _UNITS:
        properties = show_unit(unit)
        command = re.search(r"argv\[\]=(.*?) ;", properties.get("ExecStart", ""))
        is_enabled = properties.get("UnitFileState") == "enabled"
        if command and is_enabled and _reads(argv := command[1].split(), "/", path):
            user = properties.get("User") or "0"
            uid = int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid
            return Predecessor(uid, argv, unit=unit, is_enabled=True)
    return None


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
    return any(map(_PROGRAM.fullmatch, _program_words(process.cmdline())))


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
    names = _FILE_FLAG.findall("\0".join(argv)) or defaults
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
