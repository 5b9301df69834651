"""A real node for tests: the processes that users run, on loopback, in a directory of its own.

    with RealNode() as node:
        node.run()                             # in the foreground; or node.start(): supervisord
        service = node.create_service("sleep", "1000", replicas=3)
        pids = node.wait_running(service, 3)   # task id to process id
        os.kill(node.worker_pid("agent"), signal.SIGKILL)
        node.wait_ready()
        assert pids == node.running(service)

The end of the block kills whatever of it still runs, also after a failure: parents, workers,
supervisords, tasks, and what these forked.
"""

import contextlib
import fcntl
import hashlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import grpc
from click import Command
from click.testing import CliRunner

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.cli.main import main as swarmd
from swarmd.ctl.main import main as swarmctl
from swarmd.rpc.channel import fetch_server_certificate
from swarmd.state.state_dir import supervisord_socket
from tests.fakes.running_node import is_alive
from tests.support import builders, fork_client
from tests.support.paths import ROOT

READY_SECONDS = 60.0  # a start takes one; a loaded machine may take its time
_CALL_SECONDS = 20.0
_LOST = {
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.UNAVAILABLE,
}
_RENEWED = "unable to get local issuer certificate"
"""The manager's certificate is another than the one that we looked at: no call was sent."""
_MARK = "NODE_OF_TEST"
_TASK_ID = re.compile(rb"(?:^|\0)SWARMD_TASK_ID=([^\0]*)")
_NOT_INHERITED = ("SWARM", "SUPERVISOR_", "NOTIFY_SOCKET", "GRPC_")


def wait(
    condition: Callable[[], Any], description: str = "it", seconds: float = READY_SECONDS
) -> float:
    """Wait until it holds; the seconds that took. Fails, naming it, when it never does.

    To look is work, for which what is waited for has to wait: it gets three quarters of the time.
    """
    begun = time.monotonic()
    looked = begun
    while not condition():
        now = time.monotonic()
        spent = now - begun
        assert spent < seconds, f"{description} did not happen within {seconds} s"
        time.sleep(max(min(0.02 + spent / 20, 0.1), 3 * (now - looked)))
        looked = time.monotonic()
    return time.monotonic() - begun


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def invoke_cli(
    main: Command, name: str, words: Sequence[str], given: str, environment: Mapping[str, str]
) -> "subprocess.CompletedProcess[str]":
    """What a command does and says, in this process, as one of its own would."""
    done = CliRunner(env=environment).invoke(main, words, given, prog_name=name)
    if done.exception is not None and not isinstance(done.exception, SystemExit):
        raise done.exception
    return subprocess.CompletedProcess(words, done.exit_code, done.stdout, done.stderr)


class RealNode:
    """One state directory, and what runs with it. `options` are further ones of `swarmd run`."""

    def __init__(self, *options: str, state_dir: Path | None = None) -> None:
        self.root = Path(tempfile.mkdtemp(prefix="swd"))  # short: unix sockets live in it
        self.state_dir = state_dir or self.root / "state"
        self.socket = self.root / "s.sock"
        self.remote = f"127.0.0.1:{free_port()}"
        self.log_path = self.root / "log"
        self.options = options
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(_NOT_INHERITED)}
        self.environment = inherited | {
            _MARK: str(self.root),
            "SWARM_SOCKET": str(self.socket),
            "SWARM_RESOLVE_IMAGE": "never",  # no test asks a registry of the world
            "SWARMD_NETWORKS": "off",  # this machine's own devices are no test's
        }
        self._foreground: list[subprocess.Popen[bytes]] = []
        self._forgotten = 0  # of the log, in bytes
        self._connection = contextlib.ExitStack()
        self._control: Any = None
        self._dialled: tuple[int, int] | None = None
        self._dialling = threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()
        self.kill_all()
        shutil.rmtree(self.root, ignore_errors=True)

    # Its commands.

    def argv(self, command: str = "run", *options: str) -> list[str]:
        words = [sys.executable, "-m", "swarmd", command, f"--state-dir={self.state_dir}"]
        if command in {"run", "start"}:
            words += [f"--listen-control-api={self.socket}", f"--listen-remote-api={self.remote}"]
            words += self.options
        return [*words, *options]

    def spawn(self) -> "subprocess.Popen[bytes]":
        """`swarmd run`, which may not become ready; its output goes to `log`."""
        with self.log_path.open("ab") as log:
            process = fork_client.spawn(self.argv(), self.environment, log)
        self._foreground.append(process)
        return process

    def run(self) -> "subprocess.Popen[bytes]":
        """`swarmd run`, ready."""
        process = self.spawn()
        wait(lambda: process.poll() is not None or self.is_ready(process.pid), "ready")
        assert process.poll() is None, self.log
        return process

    def run_until_exit(self, seconds: float = READY_SECONDS) -> tuple[int, str]:
        """The exit status and the last line of a `swarmd run` that has to end by itself."""
        status = self.spawn().wait(seconds)
        return status, self.log.splitlines()[-1]

    def wait_exit(self) -> int:
        """The exit status of the last that was run or spawned."""
        return self._foreground[-1].wait(30)

    def swarmd(
        self, command: str, *options: str, stdin: str = ""
    ) -> "subprocess.CompletedProcess[str]":
        """Its commands that start nothing run in this process, as swarmctl does."""
        if command in {"leave", "status", "stop", "store check", "unlock"}:
            words = (*command.split(), *options, f"--state-dir={self.state_dir}")
            return invoke_cli(swarmd, "swarmd", words, stdin, self.environment)
        return self._command(self.argv(command, *options))

    def start(self) -> None:
        """`swarmd start`: under supervisord, ready."""
        done = self.swarmd("start")
        assert done.returncode == 0, done.stderr

    def ctl(self, *words: str) -> "subprocess.CompletedProcess[str]":
        """swarmctl, in this process: hundreds of starts would take minutes of a run."""
        return invoke_cli(swarmctl, "swarmctl", words, "", self.environment)

    def ctl_process(self, *words: str) -> "subprocess.CompletedProcess[str]":
        """swarmctl as its users start it."""
        return self._command([sys.executable, "-m", "swarmd.ctl", *words])

    def _command(self, argv: list[str]) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            argv,
            env=self.environment,
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )

    # What it says of itself.

    @property
    def log(self) -> str:
        """What was written in the foreground."""
        if not self.log_path.exists():
            return ""
        return self.log_path.read_bytes()[self._forgotten :].decode(errors="replace")

    def clear_log(self) -> None:
        """`log` is what is written from here on."""
        self._forgotten = self.log_path.stat().st_size

    @property
    def report(self) -> dict[str, Any]:
        try:
            facts: dict[str, Any] = json.loads((self.state_dir / "run/node.json").read_bytes())
        except (FileNotFoundError, NotADirectoryError):
            return {}
        return facts if is_alive(facts["pid"]) else {}

    @property
    def pid(self) -> int:
        """Of the parent that lives; 0 without one."""
        return int(self.report.get("pid", 0))

    def worker_pid(self, name: str) -> int:
        """0 while it has no process."""
        found = (one["pid"] for one in self.report.get("processes", ()) if one["name"] == name)
        return next(found, None) or 0

    def is_ready(self, pid: int = 0) -> bool:
        report = self.report
        return bool(report.get("ready")) and pid in (0, report["pid"])

    def wait_ready(self, *, without: int = 0) -> float:
        """Ready, with no parent or worker of that process id; the seconds that took."""

        def again() -> bool:
            report = self.report
            pids = {report.get("pid"), *(one["pid"] for one in report.get("processes", ()))}
            return bool(report.get("ready")) and without not in pids

        return wait(again, "ready again")

    def is_locked(self) -> bool:
        """Whether a parent, or a worker that it left behind, owns the state directory."""
        with (self.state_dir / "swarmd.lock").open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    # Its services and tasks.

    @contextlib.contextmanager
    def control(self) -> Iterator[Any]:
        """A stub of the control API; each call blocks."""
        with socket.socket(socket.AF_UNIX) as plain:
            plain.settimeout(_CALL_SECONDS)
            plain.connect(str(self.socket))
            shown = fetch_server_certificate(plain)
        options = [("grpc.ssl_target_name_override", "swarm-manager")]
        credentials = grpc.ssl_channel_credentials(shown)
        with grpc.secure_channel(f"unix:{self.socket}", credentials, options) as channel:
            yield ControlStub(channel)  # type: ignore[no-untyped-call]

    def call(self, method: str, request: Any) -> Any:
        """On the connection of the call before, if it is still the same manager's.

        Two handshakes are nine tenths of a call's work, and many a `wait` asks often.
        """
        with self._dialling:
            bound = self.socket.stat()
            if self._dialled != (bound.st_ino, bound.st_ctime_ns):
                self._connection.close()
                self._control = self._connection.enter_context(self.control())
                self._dialled = (bound.st_ino, bound.st_ctime_ns)
            control = self._control
        try:
            return getattr(control, method)(request, timeout=_CALL_SECONDS)
        except grpc.RpcError as error:
            if error.code() in _LOST:  # type: ignore[attr-defined]
                self._dialled = None
            if _RENEWED in str(error.details()):  # type: ignore[attr-defined]
                return self.call(method, request)
            raise

    def create_service(
        self, *command: str, replicas: int = 1, task: dict[str, Any] | None = None, **container: Any
    ) -> str:
        """A host service with that command; its id. It restarts soon."""
        spec = builders.container(command=command, **container)
        built = builders.service(
            replicas=replicas,
            task_spec=api.TaskSpec(
                container=spec, **{"restart": builders.quick_restart(), **(task or {})}
            ),
        )
        request = api.CreateServiceRequest(spec=built.spec)
        return str(self.call("CreateService", request).service.id)

    def remove_service(self, service_id: str) -> None:
        self.call("RemoveService", api.RemoveServiceRequest(service_id=service_id))

    def tasks(self, service_id: str = "") -> list[api.Task]:
        filters = api.ListTasksRequest.Filters(service_ids=[service_id] if service_id else [])
        return list(self.call("ListTasks", api.ListTasksRequest(filters=filters)).tasks)

    def running(self, service_id: str = "") -> dict[str, int]:
        """Task id to process id of what the manager knows to run, and wants to."""
        state = api.TaskState.RUNNING
        return {
            task.id: task.status.container.pid
            for task in self.tasks(service_id)
            if task.status.state == task.desired_state == state
        }

    def wait_running(
        self, service_id: str, count: int, exclude: Collection[str] = ()
    ) -> dict[str, int]:
        """`running`, as soon as it has that many tasks; those `besides` do not count."""

        def found() -> dict[str, int]:
            running = self.running(service_id)
            return {task: pid for task, pid in running.items() if task not in exclude}

        wait(lambda: len(found()) == count, f"{count} running tasks")
        return found()

    # Its processes.

    def task_processes(self) -> dict[int, str]:
        """Process id to task id of all that its tasks started and that still lives."""
        found = {}
        marks = [f"SWARMD_SUPERVISOR={one}".encode() for one in self._instances]
        for pid, environment in _environments():
            if any(mark in environment for mark in marks):
                ids = _TASK_ID.findall(environment)
                found[pid] = ids[0].decode() if ids else ""
        return found

    def processes(self) -> dict[int, str]:
        """Process id to command line of all that still lives of this node."""
        places = (os.fsencode(self.root), os.fsencode(self.state_dir))
        mark = f"{_MARK}={self.root}".encode()
        found = dict.fromkeys(self.task_processes(), "a task")
        for pid, environment in _environments():
            command = _read(f"/proc/{pid}/cmdline")
            if mark in environment or any(place in command for place in places):
                found[pid] = command.replace(b"\0", b" ").decode(errors="replace").strip()
        return {pid: command for pid, command in found.items() if is_alive(pid)}

    def supervisord_pid(self) -> int:
        """Of the supervisord that runs swarmd."""
        return int((self.state_dir / "supervisord.pid").read_text())

    def cgroups(self) -> list[Path]:
        """What is left in the host's trees of its supervisords' own, v2 or v1."""
        root = Path("/sys/fs/cgroup")
        names = [f"swarmd/{instance}" for instance in self._instances]
        return [path for name in names for path in (*root.glob(name), *root.glob(f"*/{name}"))]

    def kill_all(self) -> None:
        """Leave nothing behind, whatever the test did."""
        deadline = time.monotonic() + 10
        while (left := self.processes()) and time.monotonic() < deadline:
            for pid in left:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.02)
        for process in self._foreground:
            process.wait(10)
        for base in self.cgroups():
            _remove_cgroups(base)
        assert not left, f"cannot be killed: {left}"

    @property
    def _instances(self) -> list[str]:
        """What the plugin in each supervisord of this node marks its tasks with."""
        own = supervisord_socket(self.state_dir / "supervisor")
        sockets = [self.state_dir / "supervisord.sock", own]
        return [hashlib.sha256(f"unix://{path}".encode()).hexdigest()[:12] for path in sockets]


def _environments() -> Iterator[tuple[int, bytes]]:
    for name in os.listdir("/proc"):  # noqa: PTH208  a thousand Paths cost more than the look
        if name.isdigit() and int(name) != os.getpid():
            yield int(name), _read(f"/proc/{name}/environ")


def _read(path: str) -> bytes:
    try:
        with open(path, "rb", buffering=0) as file:  # noqa: PTH123  …
            return file.read()
    except OSError:
        return b""  # it ended meanwhile, or is not ours


def _remove_cgroups(base: Path) -> None:
    for below, _, _ in os.walk(base, topdown=False):
        with contextlib.suppress(OSError):
            Path(below).rmdir()
