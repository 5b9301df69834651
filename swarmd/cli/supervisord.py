"""Configure, start and control the supervisord that runs swarmd.

`swarmd start` fills in the shipped supervisord.conf with the node's paths and options. The result
is saved in the state directory, where `supervisorctl -c` can also use it.
"""

import configparser
import contextlib
import errno
import json
import os
import resource
import shlex
import subprocess
import sys
import time
import xmlrpc.client
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final

import click
from supervisor.xmlrpc import Faults

from swarmd.cli.last_options import (
    ADVERTISED,
    OWN_HOST,
    PROGRAM,
    STATE_DIR,
    conf_path,
    options_before,
)
from swarmd.cli.options import without_options
from swarmd.cli.systemd import find_unit
from swarmd.ctl.boot import node_sections
from swarmd.errors import SwarmError, UnavailableError
from swarmd.launcher import python_command
from swarmd.rpc.sockets import is_local_address, split_host_port
from swarmd.rpc.unix_http import UnixTransport
from swarmd.state import supervisord_files
from swarmd.state.state_dir import (
    StateDir,
    make_directory,
    make_private,
    supervisord_socket,
    update_file,
    usual_supervisord_socket,
)
from swarmd.state.supervisords import UNIX, find_pid, is_own, own_sockets, sockets
from swarmd.state.task_dirs import TaskDirs
from swarmd.supervision.environment import node_environment
from swarmd.system.escaping import supervisor_value
from swarmd.system.processes.process import require_limits

_BOOT_SECONDS: Final = 15.0
_CALL_SECONDS: Final = 20.0  # At its start, it first ends the processes of its last run.
_LAUNCH_SECONDS: Final = 60.0
_STOP_SECONDS: Final = 40.0  # longer than stopwaitsecs, after which it is killed
_POLL_SECONDS: Final = 0.05
_INSTALLED: Final = Path("/etc/swarmd/supervisord.conf")
_SHIPPED: Final = ("supervisord.conf", "../supervisord.conf")  # in a package; in a checkout


def shipped_conf() -> Path:
    """Return the installed supervisord.conf or else the packaged one, or raise UnavailableError."""
    package = Path(__file__).resolve().parents[1]
    for path in (_INSTALLED, *(package / name for name in _SHIPPED)):
        if path.is_file():
            return path.resolve()
    message = f"supervisord.conf not found in {package} or its parent: reinstall swarmd"
    raise UnavailableError(message)


def render(shipped: str, state_dir: StateDir, variables: Mapping[str, str]) -> str:
    """Fill in the shipped configuration with a state directory and SWARMD_* variables.

    Raise click.UsageError for a value that supervisord's syntax cannot represent.
    """
    root = str(state_dir.root)
    if "%" in root:
        # supervisord expands some values once and others twice, so no escaping works for all.
        raise click.UsageError(f"{root}: supervisord does not support paths with a percent sign")
    conf = configparser.RawConfigParser(inline_comment_prefixes=(";",))
    conf.read_string(shipped)
    for section in conf.sections():
        for key, value in conf.items(section):
            moved = value.replace("/var/lib/swarmd", _escape(root))
            conf.set(section, key, moved)
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    socket = _escape(str(usual_supervisord_socket(state_dir.root)))
    conf.set("unix_http_server", "file", socket)
    conf.set("supervisorctl", "serverurl", f"unix://{socket}")
    if os.getuid() == 0:
        conf.set("supervisord", "user", "root")
    else:
        # Keep the current user. After `su`, the environment may name a different one.
        conf.remove_option("supervisord", "user")
    conf.set("supervisord", "minfds", str(min(conf.getint("supervisord", "minfds"), hard)))
    program = f"program:{PROGRAM}"
    conf.set(program, "command", _escape(shlex.join([*_swarmd_command(), "run"])))
    environment = {**variables, "SWARMD_STATE_DIR": str(state_dir.root)}
    pairs = (
        f'{name}="{_escape_quoted(name, value)}"' for name, value in sorted(environment.items())
    )
    conf.set(program, "environment", ",".join(pairs))
    lines = []
    for section in conf.sections():
        lines += ["", f"[{section}]", *(f"{key}={value}" for key, value in conf.items(section))]
    return "\n".join(lines) + "\n"


def _swarmd_command() -> list[str]:
    """Return this command without resolving symlinks, which an upgrade points elsewhere."""
    executable = Path(sys.argv[0]).absolute()
    if executable.name == PROGRAM and os.access(executable, os.X_OK) and executable.is_file():
        return [str(executable)]
    return [sys.executable, "-m", "swarmd"]


def _escape(text: str) -> str:
    try:
        return supervisor_value(text)
    except ValueError as error:
        raise click.UsageError(f"invalid value for supervisord's configuration: {error}") from error


def _escape_quoted(name: str, text: str) -> str:
    """Escape a value for use in double quotes. supervisord cannot escape the quotes themselves."""
    if '"' in text or text != text.strip("'"):
        flag = name.removeprefix("SWARMD_").lower().replace("_", "-")
        raise click.UsageError(
            f"--{flag}: supervisord's configuration cannot represent the quotes in {text!r}:"
            " set the option in the --config file"
        )
    return _escape(text)


class HungError(SwarmError):
    """supervisord is running, but does not respond."""


@dataclass(frozen=True, slots=True)
class Supervisord:
    """A blocking XML-RPC client. Calls raise HungError, or UnavailableError if it is absent."""

    socket_path: Path
    name: str = PROGRAM
    """The program name of swarmd in this supervisord."""
    task_ids: set[str] | None = None
    """This node's tasks, if the supervisord is the operator's and also has other programs."""

    def is_responding(self) -> bool:
        """Return whether supervisord is running, with or without the swarmd plugin."""
        try:
            self.call("supervisor.getState")
        except (UnavailableError, xmlrpc.client.Fault):  # a fault means that it is shutting down
            return False
        return True

    def is_managed(self, state_dir: StateDir) -> bool:
        """Return whether this is the one that `swarmd start` or the unit creates for the node."""
        return self.socket_path == supervisord_socket(state_dir.root)

    def pid(self) -> int:
        """Return the PID of supervisord, or 0 unless it responds."""
        try:
            return int(self.call("supervisor.getPID"))
        except (UnavailableError, xmlrpc.client.Fault):
            return 0

    def call(self, method: str, *arguments: Any, seconds: float | None = _CALL_SECONDS) -> Any:
        """Call an XML-RPC method. An error in the method raises xmlrpc.client.Fault."""
        transport = UnixTransport(str(self.socket_path), seconds)
        proxy = xmlrpc.client.ServerProxy("http://127.0.0.1", transport=transport)
        call: Any = proxy
        for name in method.split("."):
            call = getattr(call, name)
        try:
            return call(*arguments)
        except (TimeoutError, BlockingIOError) as error:
            raise HungError("supervisord does not respond: see `swarmd status`") from error
        except (OSError, HTTPException, xmlrpc.client.ProtocolError, ValueError) as error:
            message = f"cannot reach supervisord at {self.socket_path}: {error}"
            raise UnavailableError(message) from error
        finally:
            transport.close()

    def program(self) -> dict[str, Any] | None:
        """Return the process info of swarmd, or None if there is no such program."""
        try:
            info: dict[str, Any] = self.call("supervisor.getProcessInfo", self.name)
        except xmlrpc.client.Fault:
            return None
        return info

    def plugin_version(self) -> str:
        """Return the version of swarmd's plugin, or "" if there is none."""
        with contextlib.suppress(xmlrpc.client.Fault):
            return str(json.loads(self.call("swarmd.getPlugin"))["version"])
        with contextlib.suppress(xmlrpc.client.Fault):
            self.call("swarmd.getInfo")
            return "0.1.0"  # It lacks getPlugin, and must be recognized to be refused.
        return ""

    def stop_program(self) -> None:
        """Stop swarmd without waiting for it to exit."""
        try:
            self.call("supervisor.stopProcess", self.name, False)
        except xmlrpc.client.Fault as fault:
            if fault.faultCode != Faults.NOT_RUNNING:  # another command may have stopped it
                raise

    def tasks(self) -> list[dict[str, Any]]:
        """Return the process info of all programs except swarmd, including tasks that ended."""
        try:
            infos: list[dict[str, Any]] = self.call("swarmd.getAllProcessInfo")
        except xmlrpc.client.Fault as fault:
            if fault.faultCode != Faults.UNKNOWN_METHOD:
                raise
            # `swarmd stop --tasks` is the fix for an outdated plugin, so it must work with any.
            infos = self.call("supervisor.getAllProcessInfo")
        if self.task_ids is not None:
            return [info for info in infos if info["name"].rpartition(".")[2] in self.task_ids]
        return [info for info in infos if info["name"] != PROGRAM]

    def task_details(self) -> dict[str, dict[str, Any]]:
        """Return the plugin's status of each task by ID, which has more than the process info."""
        try:
            programs = json.loads(self.call("swarmd.getChanges", "", 0, ""))["programs"]
        except xmlrpc.client.Fault:
            return {}
        return {program["id"]: program for program in programs}

    def stuck(self) -> list[str]:
        """Describe the processes of tasks that remain after SIGKILL."""
        try:
            return list(json.loads(self.call("swarmd.getChanges", "", 0, "")).get("stuck", ()))
        except (UnavailableError, xmlrpc.client.Fault):
            return []

    def unwritten_log(self, path: Path) -> str:
        """Return the end of the output that could not be written to a log, if that is known."""
        try:
            return str(json.loads(self.call("swarmd.getUnwrittenLog", str(path))))
        except (SwarmError, xmlrpc.client.Fault):
            return ""

    def conf(self) -> Path | None:
        """Return the configuration file on supervisord's command line, if any."""
        import psutil  # noqa: PLC0415 - rarely needed

        try:
            return node_sections.conf_argument(psutil.Process(self.pid()).cmdline())
        except psutil.Error:
            return None


def find_supervisord(state_dir: StateDir, facts: Mapping[str, Any]) -> Supervisord:
    """Return the supervisord that last ran swarmd, or else the one that `swarmd start` creates.

    `facts` is the node's report. It may name the operator's own supervisord, which also runs
    unrelated programs. That one does not respond if it has a password or no Unix socket.
    """
    url, (default_socket, _) = str(facts.get("supervisord", "")), own_sockets(state_dir)
    program = str(facts.get("program") or "")
    if facts and not (url or program):  # A run in the foreground has replaced the report.
        for section in _running_sections(state_dir):
            url, program = UNIX + section.socket, section.name.removeprefix("program:")
    if (url or program) and not is_own(state_dir, url):
        external = Supervisord(Path(url.removeprefix(UNIX)), program or PROGRAM)
        if external.is_responding():
            return external if external.program() else Supervisord(default_socket)
        if _running_sections(state_dir):
            return external
    return Supervisord(default_socket)


def _running_sections(state_dir: StateDir) -> list[node_sections.Section]:
    return [item for item in node_sections.find(state_dir.root) if item.is_supervisord_running]


def supervisords(state_dir: StateDir) -> Iterator[Supervisord]:
    """Yield the running supervisords that may have this node's tasks."""
    for path in sockets(state_dir):
        task_ids = None if is_own(state_dir, f"{UNIX}{path}") else TaskDirs(state_dir).task_ids()
        supervisord = Supervisord(path, task_ids=task_ids)
        if supervisord.is_responding():
            yield supervisord


def launch(state_dir: StateDir) -> Supervisord:
    """Start supervisord, which starts swarmd, and wait until it responds.

    Raise UnavailableError with supervisord's error message if it fails.
    """
    require_limits()
    supervisord = Supervisord(supervisord_socket(state_dir.root))
    if _is_already_running(supervisord, state_dir):
        return supervisord
    conf = supervisord_files.choose_conf(state_dir.root, conf_path(state_dir))
    supervisord = Supervisord(supervisord_socket(state_dir.root))
    command = python_command("supervisor.supervisord", "-c", str(conf))
    try:
        result = subprocess.run(  # noqa: S603 - a fixed program
            command,
            cwd="/",
            umask=0o022,
            env=node_environment(without_options()) | supervisord_files.temporary_variables(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_LAUNCH_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise UnavailableError(f"supervisord did not start in {_LAUNCH_SECONDS:g} s") from error
    if result.returncode and supervisord.is_responding():
        return supervisord  # a concurrent `swarmd start` launched it first
    deadline = time.monotonic() + _BOOT_SECONDS
    while result.returncode == 0 and time.monotonic() < deadline:
        if supervisord.is_responding():
            return supervisord
        time.sleep(_POLL_SECONDS)
    reason = _error_line(result.stderr or result.stdout)
    raise UnavailableError(f"supervisord did not start with {conf}: {reason}")


def _is_already_running(supervisord: Supervisord, state_dir: StateDir) -> bool:
    """Return whether supervisord is running. A second one would run every task twice.

    Raise UnavailableError if it is running but unreachable.
    """
    deadline = time.monotonic() + _BOOT_SECONDS
    while pid := find_pid(state_dir.root):
        if supervisord.is_responding():
            return True
        if time.monotonic() > deadline:
            raise UnavailableError(unreachable_message(pid, supervisord.socket_path))
        time.sleep(_POLL_SECONDS)
    return False


def unreachable_message(pid: int, socket: Path) -> str:
    """Explain how to recover after supervisord's socket was removed."""
    return (
        f"supervisord (pid {pid}) is unreachable because its socket {socket} was removed: run"
        f" `kill {pid}`, which also stops swarmd and all programs, and then `swarmd start`"
    )


def _wait_stopped(supervisord: Supervisord) -> None:
    """Wait for a stop that is in progress. Raise UnavailableError after a timeout."""
    deadline = time.monotonic() + _STOP_SECONDS
    while (info := supervisord.program()) and info["statename"] == "STOPPING":
        if time.monotonic() > deadline:
            raise UnavailableError(f"timed out waiting for swarmd to stop: {info['description']}")
        time.sleep(_POLL_SECONDS)


def _error_line(output: str) -> str:
    """Extract the error from output that may include usage text or a traceback."""
    lines = [line for line in output.splitlines() if line.strip() and "For help" not in line]
    errors = [line for line in lines if line.startswith("Error")]
    return (errors or lines or ["no output"])[-1]


def make_log_directory(state_dir: StateDir) -> None:
    """Create the log directory, which supervisord requires. May raise OSError."""
    make_private(state_dir.root)
    make_directory(state_dir.root / "log")


def write_conf(state_dir: StateDir, variables: Mapping[str, str]) -> None:
    """Write the configuration and create its directories.

    If the disk fails, keep a configuration that has the same options, or else raise OSError.
    """
    make_log_directory(state_dir)
    shipped = shipped_conf()
    text = render(shipped.read_text(encoding="utf-8"), state_dir, variables)
    advertised = variables.get(ADVERTISED, "")
    for host in filter(is_local_address, (advertised, split_host_port(advertised)[0])):
        text += f"\n[{PROGRAM}]\n{OWN_HOST}={host}\n"  # supervisord does not read it
    header = f"; Generated by each `swarmd start`: change {shipped} instead, or give it options.\n"
    path = conf_path(state_dir)
    try:
        update_file(path, (header + text).encode())
    except OSError as error:
        if error.errno == errno.EFBIG:
            require_limits()
        if options_before(state_dir) != {**variables, STATE_DIR: str(state_dir.root)}:
            raise OSError(
                error.errno, f"cannot save the options: {error.strerror}", str(path)
            ) from error


def start_program(supervisord: Supervisord, state_dir: StateDir) -> None:
    """Start swarmd under a running supervisord, with its current configuration file."""
    if not supervisord.is_managed(state_dir):
        try:
            supervisord.call("supervisor.startProcess", supervisord.name, False)
        except xmlrpc.client.Fault as fault:
            if fault.faultCode != Faults.ALREADY_STARTED:  # it has yet to lock its directory
                raise
        return
    if supervisord_files.relocated_conf(state_dir.root):
        unit = find_unit(state_dir)
        supervisord_files.relocate(
            state_dir.root, unit.config.path if unit else conf_path(state_dir)
        )
    supervisord.call("supervisor.reloadConfig")
    info = supervisord.program()
    if info is not None and info["statename"] in ("RUNNING", "STARTING"):
        return
    if info is not None:
        if info["statename"] == "BACKOFF":
            supervisord.call("supervisor.stopProcess", PROGRAM)
        _wait_stopped(supervisord)
        # Changed settings only apply after the program is removed and added again.
        supervisord.call("supervisor.removeProcessGroup", PROGRAM)
    supervisord.call("supervisor.addProcessGroup", PROGRAM)  # autostart is enabled
