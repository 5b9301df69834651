"""The supervisord that runs swarmd: the file it is started with, and its XML-RPC.

`swarmd start` takes the project's supervisord.conf, puts the state directory's paths and the given
options in, and keeps the result in the state directory, so that `supervisorctl -c` can use it too.
"""

import configparser
import itertools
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
from supervisor.xmlrpc import Faults, SupervisorTransport

from swarmd.cli.last_options import ADVERTISED, OWN_HOST, PROGRAM, conf_path
from swarmd.cli.options import without_options
from swarmd.errors import UnavailableError
from swarmd.rpc.sockets import is_local_address, split_host_port
from swarmd.state.state_dir import (
    StateDir,
    make_private,
    make_socket_directory,
    replace_file,
    supervisord_socket,
)
from swarmd.system.escaping import supervisor_value

_BOOT_SECONDS: Final = 15.0
_STOP_SECONDS: Final = 40.0  # longer than stopwaitsecs, after which it is killed
_POLL_SECONDS: Final = 0.05
_INSTALLED: Final = Path("/etc/swarmd/supervisord.conf")
_SHIPPED: Final = ("supervisord.conf", "../supervisord.conf")  # in a package; in a checkout


def shipped_conf() -> Path:
    """This host's supervisord.conf, else the project's; raises UnavailableError without either."""
    package = Path(__file__).resolve().parents[1]
    for path in (_INSTALLED, *(package / name for name in _SHIPPED)):
        if path.is_file():
            return path.resolve()
    message = f"supervisord.conf is neither in {package} nor beside it: install swarmd again"
    raise UnavailableError(message)


def render(shipped: str, state_dir: StateDir, variables: Mapping[str, str]) -> str:
    """The shipped configuration, for this state directory and these SWARMD_* options.

    Raises click.UsageError for what supervisord's own configuration cannot hold.
    """
    root = str(state_dir.root)
    if "%" in root:
        # It expands some values once and others twice, so that no spelling serves all of them.
        raise click.UsageError(f"{root}: supervisord takes no path with a percent sign")
    conf = configparser.RawConfigParser(inline_comment_prefixes=(";",))
    conf.read_string(shipped)
    for section in conf.sections():
        for key, value in conf.items(section):
            moved = value.replace("/var/lib/swarmd", _value(root))
            conf.set(section, key, moved)
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    socket = _value(str(supervisord_socket(state_dir.root)))
    conf.set("unix_http_server", "file", socket)
    conf.set("supervisorctl", "serverurl", f"unix://{socket}")
    if os.getuid() == 0:
        conf.set("supervisord", "user", "root")
    else:
        conf.remove_option(
            "supervisord", "user"
        )  # it keeps its user: `su` may leave other names in the environment
    conf.set("supervisord", "minfds", str(min(conf.getint("supervisord", "minfds"), hard)))
    program = f"program:{PROGRAM}"
    conf.set(program, "command", _value(shlex.join([*_this_command(), "run"])))
    given = {**variables, "SWARMD_STATE_DIR": str(state_dir.root)}
    pairs = (f'{name}="{_quoted(name, value)}"' for name, value in sorted(given.items()))
    conf.set(program, "environment", ",".join(pairs))
    lines = []
    for section in conf.sections():
        lines += ["", f"[{section}]", *(f"{key}={value}" for key, value in conf.items(section))]
    return "\n".join(lines) + "\n"


def _this_command() -> list[str]:
    """The command as it was called: an upgrade points that link to the new release."""
    called = Path(sys.argv[0]).absolute()
    if called.name == PROGRAM and os.access(called, os.X_OK) and called.is_file():
        return [str(called)]
    return [sys.executable, "-m", "swarmd"]


def _value(text: str) -> str:
    try:
        return supervisor_value(text)
    except ValueError as error:
        raise click.UsageError(f"supervisord's configuration cannot hold this: {error}") from error


def _quoted(name: str, text: str) -> str:
    """A value between double quotes. supervisord has no escape for a quote within them."""
    if '"' in text or text != text.strip("'"):
        flag = name.removeprefix("SWARMD_").lower().replace("_", "-")
        raise click.UsageError(
            f"--{flag}: supervisord's configuration cannot hold {text!r}, for its quotes:"
            " put it into a file, and give --config"
        )
    return _value(text)


@dataclass(frozen=True, slots=True)
class Supervisord:
    """One supervisord, by its unix socket; every call is blocking, and raises UnavailableError."""

    socket_path: Path
    name: str = PROGRAM
    """What swarmd is called there."""

    def is_responding(self) -> bool:
        """Whether one runs there, with our plugin or without."""
        try:
            self.call("supervisor.getState")
        except (UnavailableError, xmlrpc.client.Fault):  # a fault means that it is shutting down
            return False
        return True

    def call(self, method: str, *arguments: Any) -> Any:
        """One XML-RPC call; a fault of the method itself is raised as xmlrpc.client.Fault."""
        transport = SupervisorTransport(None, None, f"unix://{self.socket_path}")
        proxy = xmlrpc.client.ServerProxy("http://127.0.0.1", transport=transport)
        call: Any = proxy
        for name in method.split("."):
            call = getattr(call, name)
        try:
            return call(*arguments)
        except (OSError, HTTPException, xmlrpc.client.ProtocolError, ValueError) as error:
            message = f"no supervisord answers at {self.socket_path}: {error}"
            raise UnavailableError(message) from error
        finally:
            transport.close()

    def program(self) -> dict[str, Any] | None:
        """Supervisor's own words on the program swarmd, or None when it has no such program."""
        try:
            info: dict[str, Any] = self.call("supervisor.getProcessInfo", self.name)
        except xmlrpc.client.Fault:
            return None
        return info

    def stop_program(self) -> None:
        """Have it stopped; returns before it has ended."""
        try:
            self.call("supervisor.stopProcess", self.name, False)
        except xmlrpc.client.Fault as fault:
            if fault.faultCode != Faults.NOT_RUNNING:  # somebody else stopped it meanwhile
                raise

    def tasks(self) -> list[dict[str, Any]]:
        """Supervisor's own words on every other program: this node's tasks."""
        infos: list[dict[str, Any]] = self.call("supervisor.getAllProcessInfo")
        return [info for info in infos if info["name"] != PROGRAM]

    def conf(self) -> Path | None:
        """The file it was started with; None where that is unknown."""
        import psutil  # noqa: PLC0415 - two commands ask

        try:
            command = psutil.Process(self.call("supervisor.getPID")).cmdline()
        except psutil.Error:
            return None
        follows = dict(itertools.pairwise(command))
        path = follows.get("-c") or follows.get("--configuration")
        return Path(path) if path else None


def find_supervisord(place: StateDir, facts: Mapping[str, Any]) -> Supervisord:
    """The supervisord that runs swarmd, or ran it last; else the one that `swarmd start` makes.

    `facts` are those of the node's report. One of the operator's own may run it, beside programs
    that are none of ours.
    """
    url, ours = str(facts.get("supervisord", "")), supervisord_socket(place.root)
    path = Path(url.removeprefix("unix://"))
    own_sockets = (ours.resolve(), place.own_supervisord_socket.resolve())
    if url.startswith("unix://") and path.resolve() not in own_sockets:
        found = Supervisord(path, str(facts.get("program") or PROGRAM))
        if found.is_responding() and found.program():
            return found
    return Supervisord(ours)


def supervisords(place: StateDir) -> Iterator[Supervisord]:
    """Those that may run tasks: the one that runs swarmd, and the one that the agent started."""
    for path in (supervisord_socket(place.root), place.own_supervisord_socket):
        supervisord = Supervisord(path)
        if supervisord.is_responding():
            yield supervisord


def launch(state_dir: StateDir) -> Supervisord:
    """Start a supervisord for this state directory; returns when it answers.

    Its conf starts the program too. Raises UnavailableError with its own words when it fails.
    """
    supervisord = Supervisord(make_socket_directory(state_dir.root))
    if _is_there_already(supervisord, state_dir):
        return supervisord
    command = [sys.executable, "-m", "supervisor.supervisord", "-c", str(conf_path(state_dir))]
    done = subprocess.run(  # noqa: S603 - our own interpreter and our own file
        command,
        cwd="/",
        env=without_options(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode and supervisord.is_responding():
        return supervisord  # of another start, a moment before ours
    deadline = time.monotonic() + _BOOT_SECONDS
    while done.returncode == 0 and time.monotonic() < deadline:
        if supervisord.is_responding():
            return supervisord
        time.sleep(_POLL_SECONDS)
    reason = _reason(done.stderr or done.stdout)
    raise UnavailableError(f"supervisord did not start with {conf_path(state_dir)}: {reason}")


def _is_there_already(supervisord: Supervisord, state_dir: StateDir) -> bool:
    """Whether another start was quicker; a second supervisord would run every task twice.

    Raises UnavailableError for a supervisord that cannot be reached any more.
    """
    deadline = time.monotonic() + _BOOT_SECONDS
    while pid := supervisord_pid(state_dir):
        if supervisord.is_responding():
            return True
        if time.monotonic() > deadline:
            raise UnavailableError(unreachable_message(pid, supervisord.socket_path))
        time.sleep(_POLL_SECONDS)
    return False


def supervisord_pid(state_dir: StateDir) -> int:
    """The process id of a supervisord that `swarmd start` made and that lives; 0 without one."""
    import psutil  # noqa: PLC0415 - few ask

    try:
        pid = int((state_dir.root / "supervisord.pid").read_text())
        return pid if str(conf_path(state_dir)) in psutil.Process(pid).cmdline() else 0
    except (OSError, ValueError, psutil.Error):
        return 0


def unreachable_message(pid: int, socket: Path) -> str:
    """What happened, and the only way out."""
    return (
        f"supervisord (pid {pid}) runs, but its socket {socket} was removed, and nobody can reach"
        f" it: `kill {pid}` ends it with swarmd and all tasks; `swarmd start` then starts a new one"
    )


def _wait_stopped(supervisord: Supervisord) -> None:
    """An end that is under way takes at most what the conf allows; raises UnavailableError."""
    deadline = time.monotonic() + _STOP_SECONDS
    while (info := supervisord.program()) and info["statename"] == "STOPPING":
        if time.monotonic() > deadline:
            raise UnavailableError(f"swarmd does not finish stopping: {info['description']}")
        time.sleep(_POLL_SECONDS)


def _reason(said: str) -> str:
    """The line with the error: supervisord's help, or a traceback's middle, stands around it."""
    lines = [line for line in said.splitlines() if line.strip() and "For help" not in line]
    errors = [line for line in lines if line.startswith("Error")]
    return (errors or lines or ["it said nothing"])[-1]


def make_log_directory(state_dir: StateDir) -> None:
    """supervisord starts nothing whose log has no directory; raises OSError."""
    make_private(state_dir.root)
    (state_dir.root / "log").mkdir(mode=0o700, exist_ok=True)


def write_conf(state_dir: StateDir, variables: Mapping[str, str]) -> None:
    """Put the configuration and the directories that it names in place; raises OSError."""
    make_log_directory(state_dir)
    shipped = shipped_conf()
    text = render(shipped.read_text(encoding="utf-8"), state_dir, variables)
    told = variables.get(ADVERTISED, "")
    for host in filter(is_local_address, (told, split_host_port(told)[0])):
        text += f"\n[{PROGRAM}]\n{OWN_HOST}={host}\n"  # supervisord does not read it
    head = f"; Generated by each `swarmd start`: change {shipped} instead, or give it options.\n"
    replace_file(conf_path(state_dir), (head + text).encode())


def start_program(supervisord: Supervisord, state_dir: StateDir) -> None:
    """Start swarmd under a running supervisord, with its current configuration file."""
    if supervisord.socket_path != supervisord_socket(state_dir.root):
        supervisord.call("supervisor.startProcess", supervisord.name, False)
        return
    supervisord.call("supervisor.reloadConfig")
    info = supervisord.program()
    if info is not None and info["statename"] in ("RUNNING", "STARTING"):
        return
    if info is not None:
        if info["statename"] == "BACKOFF":
            supervisord.call("supervisor.stopProcess", PROGRAM)
        _wait_stopped(supervisord)
        # Only a program that is added again takes changed settings.
        supervisord.call("supervisor.removeProcessGroup", PROGRAM)
    supervisord.call("supervisor.addProcessGroup", PROGRAM)  # its conf starts it
