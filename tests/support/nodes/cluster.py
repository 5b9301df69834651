"""Run a real swarmd node on loopback in a temporary directory.

    with RealNode() as node:
        node.run()                             # foreground; node.start() uses supervisord
        service = node.create_service("sleep", "1000", replicas=3)
        pids = node.wait_running(service, 3)   # task ID -> PID
        os.kill(node.worker_pid("agent"), signal.SIGKILL)
        node.wait_ready()
        assert pids == node.settled(service)   # nothing is starting, stopping or being updated

Leaving the block kills all of the node's processes, even after a failure. This includes
supervisord, tasks and their descendants.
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
import psutil
from click import Command
from click.testing import CliRunner

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.cli.main import main as swarmd
from swarmd.ctl.main import main as swarmctl
from swarmd.errors import OutOfSequenceError
from swarmd.rpc.channel import fetch_server_certificate
from swarmd.state import mirror
from swarmd.state.state_dir import StateDir, supervisord_socket, usual_supervisord_socket
from tests.fakes.running_node import is_alive
from tests.support.host import cgroups
from tests.support.host.ports import free_port
from tests.support.nodes import fork_client, node_registry
from tests.support.nodes.settling import find_unsettled
from tests.support.objects import builders
from tests.support.paths import ROOT
from workers.agent.executors.supervisor.plugin import notify

READY_SECONDS = 60.0  # startup takes about a second, but much longer under load
_CALL_SECONDS = 20.0
_CONNECTION_ERRORS = {
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.UNAVAILABLE,
}
_STALE_CERTIFICATE_ERROR = "unable to get local issuer certificate"
"""The manager renewed its certificate after it was fetched. The request was not sent."""
_MARKER_VARIABLE = "NODE_OF_TEST"
_TASK_ID = re.compile(rb"(?:^|\0)SWARMD_TASK_ID=([^\0]*)")
_NOT_INHERITED = ("SWARM", "SUPERVISOR_", "NOTIFY_SOCKET", "GRPC_")


def wait(
    condition: Callable[[], Any], description: str = "condition", seconds: float = READY_SECONDS
) -> float:
    """Poll until the condition is true and return the elapsed seconds. Fail on timeout.

    Polling uses at most a quarter of the time, so that it does not starve the code under test.
    """
    start = time.monotonic()
    last_poll = start
    while not condition():
        now = time.monotonic()
        elapsed = now - start
        assert elapsed < seconds, f"timed out after {seconds} s waiting for: {description}"
        time.sleep(max(min(0.02 + elapsed / 20, 0.1), 3 * (now - last_poll)))
        last_poll = time.monotonic()
    return time.monotonic() - start


def invoke_cli(
    main: Command, name: str, args: Sequence[str], stdin: str, environment: Mapping[str, str]
) -> "subprocess.CompletedProcess[str]":
    """Run a Click command in this process and return the result as `subprocess.run` would."""
    result = CliRunner(env=environment).invoke(main, args, stdin, prog_name=name)
    if result.exception is not None and not isinstance(result.exception, SystemExit):
        raise result.exception
    return subprocess.CompletedProcess(args, result.exit_code, result.stdout, result.stderr)


class RealNode:
    """A node's state directory and processes. `options` are passed to `swarmd run`."""

    def __init__(self, *options: str, state_dir: Path | None = None) -> None:
        self.root = Path(tempfile.mkdtemp(prefix="swd"))  # Unix socket paths must be short
        self.state_dir = state_dir or self.root / "state"
        self.socket = self.root / "s.sock"
        self.remote = f"127.0.0.1:{free_port()}"
        self.log_path = self.root / "log"
        self.options = options
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(_NOT_INHERITED)}
        self.environment = inherited | {
            _MARKER_VARIABLE: str(self.root),
            "SWARM_SOCKET": str(self.socket),
            "SWARM_RESOLVE_IMAGE": "never",  # never contact a public registry
            "SWARMD_NETWORKS": "off",  # leave the host's network devices alone
            "TESTS_SUSPEND_SWARMD": "1",  # a suspended parent keeps a subprocess down
        }
        self._foreground: list[subprocess.Popen[bytes]] = []
        self._cgroup: Path | None = None
        self._log_offset = 0  # bytes
        self._connection = contextlib.ExitStack()
        self._control: Any = None
        self._socket_identity: tuple[int, int] | None = None
        self._connect_lock = threading.Lock()

    def __enter__(self) -> Self:
        node_registry.add(self)
        self._cgroup = cgroups.create(self.root.name)
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()
        node_registry.finish(self)
        self.kill_all()
        if self._cgroup:
            cgroups.remove(self._cgroup)
            self._cgroup = None
        for directory in (self.state_dir, self.state_dir / "supervisor"):
            StateDir(directory).remove_volatile()
        for instance in self._instances:
            notify.remove_sockets(instance)
        shutil.rmtree(self.root, ignore_errors=True)

    # Commands.

    def argv(self, command: str = "run", *options: str) -> list[str]:
        args = [sys.executable, "-m", "swarmd", command, f"--state-dir={self.state_dir}"]
        names_program = bool(options) and not options[0].startswith("-")
        if command in {"run", "start"} and not names_program:
            args += [f"--listen-control-api={self.socket}", f"--listen-remote-api={self.remote}"]
            args += self.options
        return [*args, *options]

    def spawn(self) -> "subprocess.Popen[bytes]":
        """Start `swarmd run` without waiting for readiness. Its output goes to `log`."""
        with self.log_path.open("ab") as log:
            process = fork_client.spawn(self.argv(), self.environment, log, self._cgroup)
        self._foreground.append(process)
        return process

    def run(self) -> "subprocess.Popen[bytes]":
        """Start `swarmd run` and wait until the node is ready."""
        process = self.spawn()
        wait(lambda: process.poll() is not None or self.is_ready(process.pid), "ready")
        assert process.poll() is None, self.log
        return process

    def run_until_exit(self, seconds: float = READY_SECONDS) -> tuple[int, str]:
        """Run `swarmd run` until it exits, and return its exit code and last log line."""
        status = self.spawn().wait(seconds)
        return status, self.log.splitlines()[-1]

    def wait_exit(self) -> int:
        """Wait for the latest foreground process and return its exit code."""
        return self._foreground[-1].wait(30)

    def swarmd(
        self, command: str, *options: str, stdin: str = ""
    ) -> "subprocess.CompletedProcess[str]":
        """Run a swarmd command. Commands that start no processes run in this process."""
        if command in {"leave", "status", "stop", "store check", "unlock"}:
            args = (*command.split(), *options, f"--state-dir={self.state_dir}")
            return invoke_cli(swarmd, "swarmd", args, stdin, self.environment)
        return self._run_command(self.argv(command, *options))

    def start(self) -> None:
        """Start the node under supervisord and wait until it is ready."""
        result = self.swarmd("start")
        assert result.returncode == 0, result.stderr

    def ctl(self, *args: str) -> "subprocess.CompletedProcess[str]":
        """Run swarmctl in this process, which saves minutes over a full test run."""
        return invoke_cli(swarmctl, "swarmctl", args, "", self.environment)

    def ctl_process(
        self, *args: str, stdin: str | None = None
    ) -> "subprocess.CompletedProcess[str]":
        """Run swarmctl as a separate process."""
        return self._run_command([sys.executable, "-m", "swarmd.ctl", *args], stdin)

    def _run_command(
        self, argv: list[str], stdin: str | None = None
    ) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            cgroups.wrap(self._cgroup, argv),
            env=self.environment,
            cwd=ROOT,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )

    # Logs and status.

    @property
    def log(self) -> str:
        """The output of the foreground processes."""
        if not self.log_path.exists():
            return ""
        return self.log_path.read_bytes()[self._log_offset :].decode(errors="replace")

    def clear_log(self) -> None:
        """Exclude all output so far from `log`."""
        self._log_offset = self.log_path.stat().st_size

    @property
    def report(self) -> dict[str, Any]:
        try:
            report: dict[str, Any] = json.loads(mirror.read(self.state_dir / "run/node.json"))
        except (FileNotFoundError, NotADirectoryError):
            return {}
        return report if is_alive(report["pid"]) else {}

    @property
    def pid(self) -> int:
        """The PID of the parent process, or 0 if it is not running."""
        return int(self.report.get("pid", 0))

    def worker_pid(self, name: str) -> int:
        """Return the PID of the named subprocess, or 0 if it is not running."""
        pids = (
            process["pid"]
            for process in self.report.get("processes", ())
            if process["name"] == name
        )
        return next(pids, None) or 0

    def is_ready(self, pid: int = 0) -> bool:
        report = self.report
        return bool(report.get("ready")) and pid in (0, report["pid"])

    def wait_ready(self, *, without: int = 0, seconds: float = READY_SECONDS) -> float:
        """Wait until the node is ready and no longer lists PID `without`. Return the seconds."""

        def has_recovered() -> bool:
            report = self.report
            pids = {report.get("pid"), *(process["pid"] for process in report.get("processes", ()))}
            return bool(report.get("ready")) and without not in pids

        return wait(has_recovered, "ready again", seconds)

    def is_locked(self) -> bool:
        """Return whether a parent or an orphaned subprocess holds the state directory lock."""
        with (self.state_dir / "swarmd.lock").open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    # Services and tasks.

    @contextlib.contextmanager
    def control(self) -> Iterator[Any]:
        """Connect to the control API and yield a blocking stub."""
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(_CALL_SECONDS)
            sock.connect(str(self.socket))
            certificate = fetch_server_certificate(sock)
        options = [("grpc.ssl_target_name_override", "swarm-manager")]
        credentials = grpc.ssl_channel_credentials(certificate)
        with grpc.secure_channel(f"unix:{self.socket}", credentials, options) as channel:
            yield ControlStub(channel)  # type: ignore[no-untyped-call]

    def call(self, method: str, request: Any) -> Any:
        """Call the control API, reusing the connection unless the manager has restarted.

        The two TLS handshakes are 90% of the cost of a call, and tests poll frequently.
        """
        with self._connect_lock:
            stat = self.socket.stat()
            if self._socket_identity != (stat.st_ino, stat.st_ctime_ns):
                self._connection.close()
                self._control = self._connection.enter_context(self.control())
                self._socket_identity = (stat.st_ino, stat.st_ctime_ns)
            control = self._control
        try:
            return getattr(control, method)(request, timeout=_CALL_SECONDS)
        except grpc.RpcError as error:
            if error.code() in _CONNECTION_ERRORS:  # type: ignore[attr-defined]
                self._socket_identity = None
            if _STALE_CERTIFICATE_ERROR in str(error.details()):  # type: ignore[attr-defined]
                return self.call(method, request)
            raise

    def update_spec(
        self, kind: str, object_id: str, change: Callable[[Any], object], *, settle: bool = True
    ) -> None:
        """Change the spec of a service, node, volume or cluster. Wait for a service to settle.

        The manager may write the object's status in between, which requires a new read.
        """
        name, key = kind.capitalize(), {f"{kind}_id": object_id}

        def is_accepted() -> bool:
            response = self.call(f"Get{name}", getattr(api, f"Get{name}Request")(**key))
            current = getattr(response, kind)
            change(current.spec)
            fields = {**key, f"{kind}_version": current.meta.version, "spec": current.spec}
            try:
                self.call(f"Update{name}", getattr(api, f"Update{name}Request")(**fields))
            except grpc.RpcError as error:
                if error.details() != str(OutOfSequenceError()):  # type: ignore[attr-defined]
                    raise
                return False
            return True

        wait(is_accepted, f"an update of the {kind} without a version conflict")
        if settle and kind == "service":
            self.settled(object_id)

    def create_service(
        self, *command: str, replicas: int = 1, task: dict[str, Any] | None = None, **container: Any
    ) -> str:
        """Create a host process service with a short restart delay and return its ID."""
        spec = builders.container(command=command, **container)
        service = builders.service(
            replicas=replicas,
            task_spec=api.TaskSpec(
                container=spec, **{"restart": builders.quick_restart(), **(task or {})}
            ),
        )
        request = api.CreateServiceRequest(spec=service.spec)
        return str(self.call("CreateService", request).service.id)

    def remove_service(self, service_id: str, *, settle: bool = True) -> None:
        """Remove a service, and wait until its tasks have stopped."""
        self.call("RemoveService", api.RemoveServiceRequest(service_id=service_id))
        if settle:
            self.settled(service_id)

    def settled(self, service_id: str = "", seconds: float = READY_SECONDS) -> dict[str, int]:
        """Wait until a service, or the whole cluster, has settled, and return its running tasks.

        No update or move is in progress, and the agents have reported the desired state of every
        task. The manager may be unavailable in the meantime.
        """
        pending: list[str] = []
        running: dict[str, int] = {}

        def is_settled() -> bool:
            nonlocal pending, running
            try:
                # In this order, the end of an update is never paired with earlier tasks.
                services = self.call("ListServices", api.ListServicesRequest()).services
                nodes = self.call("ListNodes", api.ListNodesRequest()).nodes
                tasks = self.tasks(service_id)
            except (grpc.RpcError, OSError) as error:
                pending = [str(error)]
                return False
            services = [service for service in services if service_id in {"", service.id}]
            pending, running = list(find_unsettled(services, tasks, nodes)), _running(tasks)
            return not pending

        try:
            wait(is_settled, "a settled cluster", seconds)
        except AssertionError as error:
            raise AssertionError("\n".join([str(error), *pending])) from error
        return running

    def tasks(self, service_id: str = "") -> list[api.Task]:
        filters = api.ListTasksRequest.Filters(service_ids=[service_id] if service_id else [])
        return list(self.call("ListTasks", api.ListTasksRequest(filters=filters)).tasks)

    def running(self, service_id: str = "") -> dict[str, int]:
        """Map task ID to PID for tasks whose current and desired states are RUNNING."""
        return _running(self.tasks(service_id))

    def wait_running(
        self, service_id: str, count: int, exclude: Collection[str] = ()
    ) -> dict[str, int]:
        """Wait for exactly `count` running tasks not in `exclude`, and return their PIDs."""
        pids: dict[str, int] = {}

        def has_count() -> bool:
            nonlocal pids
            running = self.running(service_id)
            pids = {task: pid for task, pid in running.items() if task not in exclude}
            return len(pids) == count

        wait(has_count, f"{count} running tasks")
        return pids

    # Processes.

    def task_processes(self) -> dict[int, str]:
        """Map PID to task ID for every live process started by this node's tasks."""
        task_ids = {}
        markers = [f"SWARMD_SUPERVISOR={instance}".encode() for instance in self._instances]
        for pid, environment in _read_environments():
            if any(marker in environment for marker in markers):
                ids = _TASK_ID.findall(environment)
                task_ids[pid] = ids[0].decode() if ids else ""
        return task_ids

    def processes(self) -> dict[int, str]:
        """Map PID to command line for every live process of this node."""
        paths = (os.fsencode(self.root), os.fsencode(self.state_dir))
        proxy = StateDir(self.state_dir).volatile.nginx
        marker = f"{_MARKER_VARIABLE}={self.root}".encode()
        commands = dict.fromkeys(self.task_processes(), "a task")
        for pid, environment in _read_environments():
            command = _read(f"/proc/{pid}/cmdline")
            is_proxy = command.startswith(b"nginx:") and _working_directory(pid) == proxy
            if is_proxy or marker in environment or any(path in command for path in paths):
                commands[pid] = command.replace(b"\0", b" ").decode(errors="replace").strip()
        return {pid: command for pid, command in commands.items() if is_alive(pid)}

    def supervisord_pid(self) -> int:
        """Return the PID of the supervisord that runs swarmd."""
        return int((self.state_dir / "supervisord.pid").read_text())

    def cgroups(self) -> list[Path]:
        """Return the node's existing cgroup directories, in v1 or v2 hierarchies."""
        root = Path("/sys/fs/cgroup")
        names = [f"swarmd/{instance}" for instance in self._instances]
        return [path for name in names for path in (*root.glob(name), *root.glob(f"*/{name}"))]

    def kill_all(self) -> None:
        """Kill all of the node's processes in one step, and remove the cgroups of its tasks."""
        # If the node runs outside its cgroup, it would see its tasks exit.
        if self._cgroup and not cgroups.is_empty(self._cgroup):
            groups = cgroups.kill([self._cgroup, *self.cgroups()])
            wait(lambda: all(map(cgroups.is_empty, groups)), "the killed processes to exit")
        self._kill_marked()
        for process in self._foreground:
            process.wait(10)
        for base in self.cgroups():
            cgroups.remove(base)

    def _kill_marked(self) -> None:
        """Suspend and then kill the processes that have no cgroup, as for a regular user."""
        deadline, killed = time.monotonic() + 10, []
        while (remaining := self.processes()) and time.monotonic() < deadline:
            for pid in _freeze(remaining):
                with contextlib.suppress(ProcessLookupError, psutil.NoSuchProcess):
                    killed.append(psutil.Process(pid))
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.02)
        # An exiting process loses its environment, and so its marker, before it closes its files.
        while not all(map(_has_exited, killed)) and time.monotonic() < deadline:
            time.sleep(0.02)
        assert not remaining, f"processes survived SIGKILL: {remaining}"

    @property
    def _instances(self) -> list[str]:
        """The IDs with which the node's supervisord plugins mark their tasks."""
        directories = (self.state_dir, self.state_dir / "supervisor")
        finders = (supervisord_socket, usual_supervisord_socket)
        sockets = {find(directory) for directory in directories for find in finders}
        return [hashlib.sha256(f"unix://{path}".encode()).hexdigest()[:12] for path in sockets]


def _running(tasks: Sequence[api.Task]) -> dict[str, int]:
    return {
        task.id: task.status.container.pid
        for task in tasks
        if task.status.state == task.desired_state == api.TaskState.RUNNING
    }


def _has_exited(process: psutil.Process) -> bool:
    try:
        is_zombie = process.status() == psutil.STATUS_ZOMBIE and process.num_threads() == 1
    except psutil.NoSuchProcess:
        return True
    return is_zombie or not process.is_running()


def _freeze(pids: Collection[int]) -> set[int]:
    """Stop processes and their descendants, so that none can fork a child that is not returned."""
    frozen: set[int] = set()
    while found := set(_with_descendants({*pids, *frozen})) - frozen:
        for pid in found:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)
        frozen |= found
    return frozen


def _with_descendants(pids: Collection[int]) -> list[int]:
    """Add descendants, which may lack markers: nginx overwrites its environment with its title."""
    children: dict[int, list[int]] = {}
    for process in psutil.process_iter(["ppid"]):
        children.setdefault(process.info["ppid"], []).append(process.pid)
    found = list(pids)
    for pid in found:
        found += children.pop(pid, [])  # The loop also visits these.
    return found


def _working_directory(pid: int) -> Path | None:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/cwd").readlink()
    return None


def _read_environments() -> Iterator[tuple[int, bytes]]:
    for name in os.listdir("/proc"):  # noqa: PTH208  creating Path objects is too slow here
        if name.isdigit() and int(name) != os.getpid():
            yield int(name), _read(f"/proc/{name}/environ")


def _read(path: str) -> bytes:
    try:
        with open(path, "rb", buffering=0) as file:  # noqa: PTH123  faster than Path.open
            return file.read()
    except OSError:
        return b""  # the process exited or belongs to another user
