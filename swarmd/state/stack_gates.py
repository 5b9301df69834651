"""The gate of a supervisord.conf stack: whether its programs may run on this host, in this boot.

The gate is a local file, so that a stop and a start need no manager. Three processes share it:

    the holder    is the main process of the stack's systemd unit. It requests both.
    the endpoint  stops the programs, and applies the files before they start.
    the agent     starts no task while the gate is closed, and keeps the order of priorities.

The directory of a unit's gate belongs to the unit's user. Root therefore follows no link in it, and
keeps the short values as the targets of links, which it can read without opening a file.
"""

import contextlib
import fcntl
import json
import os
import stat
import zlib
from enum import StrEnum
from pathlib import Path
from typing import Final, Self

from swarmd.state.state_dir import PRIVATE_DIR, PRIVATE_FILE, StateDir
from swarmd.system.files.file_locks import try_lock
from swarmd.system.processes.boot_ids import kernel_boot_id

UNIT_GATES: Final = Path("/run/swarmd-stacks")
STOP_MODULE: Final = "workers.agent.executors.supervisor.stack_stop"
"""The program that stops a stack whose gate is closed."""
_MAX_NOTE_CHARS: Final = 1000
_MAX_VARIABLES_BYTES: Final = 1 << 20


class Phase(StrEnum):
    NEW = ""
    """Nothing has started the stack in this boot."""
    BOOTING = "booting"
    """Like STARTING, but the programs that were stopped or started by name stay that way."""
    STARTING = "starting"
    """The endpoint applies the files."""
    OPEN = "open"
    """The agent starts the programs."""
    RUNNING = "running"
    CHECKING = "checking"
    """The endpoint checks the files for a reload. The programs keep running."""
    RELOADING = "reloading"
    """The endpoint stops the programs, and then continues with STARTING."""
    STOPPING = "stopping"
    STOPPED = "stopped"

    @property
    def is_open(self) -> bool:
        return self in (Phase.OPEN, Phase.RUNNING, Phase.CHECKING)

    @property
    def is_start(self) -> bool:
        return self in (Phase.NEW, Phase.BOOTING, Phase.STARTING)


class Gate:
    """One stack's gate. Writing raises OSError, and reading never does."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.has_unit = directory.parent == UNIT_GATES

    @classmethod
    def of_unit(cls, state_dir: StateDir, stack: str) -> Self:
        """Return the gate that the stack has if a unit controls it."""
        node = zlib.crc32(os.fsencode(state_dir.root))
        return cls(UNIT_GATES / f"{stack}-{node:08x}")

    @classmethod
    def find(cls, state_dir: StateDir, stack: str) -> Self:
        gate = cls.of_unit(state_dir, stack)
        return gate if gate.exists else cls(state_dir.volatile.gates / stack)

    @property
    def exists(self) -> bool:
        return os.path.isdir(self.directory)  # noqa: PTH112 - never raises

    def create(self, uid: int = -1) -> None:
        self.directory.parent.mkdir(exist_ok=True)
        if self.has_unit:
            self.directory.parent.chmod(0o755)
        self.directory.mkdir(PRIVATE_DIR, exist_ok=True)
        os.chown(self.directory, uid, -1)

    @property
    def phase(self) -> Phase:
        with contextlib.suppress(ValueError):
            return Phase(self._read("phase"))
        return Phase.NEW

    def enter(self, phase: Phase) -> None:
        self._write("phase", phase)

    def reset(self) -> None:
        """Open the gate for a new stack, whose deployment applies the files."""
        self.set_note("")
        self.enter(Phase.RUNNING)

    def close(self, refusal: str = "") -> None:
        """Record that the stack has stopped, or why it may not start."""
        self.set_note(refusal)
        self.enter(Phase.STOPPED)

    def advance(self, old: Phase, new: Phase) -> None:
        """Enter a phase, unless another process has changed the old one."""
        if self.phase is old:
            self.enter(new)

    @property
    def note(self) -> str:
        """Why the last start or reload was refused or did not apply the files, or ""."""
        return self._read("note")

    def set_note(self, text: str) -> None:
        self._write("note", text.replace("\0", "")[:_MAX_NOTE_CHARS])

    def request_reopen(self) -> None:
        """Pass a SIGUSR2 on to the endpoint, which then reopens the logs."""
        self._write("reopen", "requested")

    def take_reopen_request(self) -> bool:
        return self._take("reopen")

    def mark_stopped(self, task_id: str) -> None:
        """Record that a task is about to end with its stack, and not by a crash."""
        self._write(f"task-{task_id}", "stopped")

    def take_mark(self, task_id: str) -> bool:
        return self._take(f"task-{task_id}")

    def _take(self, name: str) -> bool:
        try:
            (self.directory / name).unlink()
        except OSError:
            return False
        return True

    def save_variables(self, variables: dict[str, str]) -> None:
        """Pass the unit's environment to the endpoint. Only the directory's owner calls this."""
        temporary = self.directory / "variables.new"
        temporary.touch(PRIVATE_FILE)
        temporary.write_text(json.dumps(variables))
        temporary.replace(self.directory / "variables")

    def read_variables(self) -> dict[str, str] | None:
        """Return None unless the holder has saved its environment."""
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
        with (
            contextlib.suppress(OSError, ValueError, AttributeError, RecursionError),
            os.fdopen(os.open(self.directory / "variables", flags), "rb") as file,
        ):
            info = os.fstat(file.fileno())
            if stat.S_ISREG(info.st_mode) and info.st_uid == self.directory.stat().st_uid:
                values = json.loads(file.read(_MAX_VARIABLES_BYTES))
                return {name: str(value) for name, value in values.items()}
        return None

    def register_endpoint(self) -> None:
        """Make `has_endpoint` true until this process exits."""
        self.create()
        fcntl.flock(os.open(self.directory, os.O_DIRECTORY), fcntl.LOCK_SH)

    @property
    def has_endpoint(self) -> bool:
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            stack.callback(os.close, directory := os.open(self.directory, os.O_DIRECTORY))
            return not try_lock(directory)
        return False

    @property
    def _prefix(self) -> str:
        """Name the boot, because a node without a tmpfs keeps its gates on the disk."""
        return "v1 " if self.has_unit else f"v1 {kernel_boot_id()} "

    def _read(self, name: str) -> str:
        with contextlib.suppress(OSError):
            text, prefix = os.readlink(self.directory / name), self._prefix  # noqa: PTH115 - no path
            return text.removeprefix(prefix) if text.startswith(prefix) else ""
        return ""

    def _write(self, name: str, text: str) -> None:
        if not (self.has_unit or self.exists):
            self.create()
        temporary = self.directory / f".{os.urandom(8).hex()}"
        os.symlink(self._prefix + text, temporary)  # noqa: PTH211 - no path
        temporary.replace(self.directory / name)
