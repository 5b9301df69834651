"""Run the programs of a supervisord.conf under plain supervisord or under swarmd."""

import compileall
import contextlib
import ctypes
import resource
import shlex
import subprocess
import sys
import tempfile
import time
import xmlrpc.client
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click
import psutil
import yaml
from supervisor.xmlrpc import SupervisorTransport

from bench.harness.daemon import TIMEOUT, Daemon, daemon, wait
from swarmd.system.libc import LIBC
from tests.support.host.namespaces import CLONE_NEWNET
from tests.support.paths import ROOT

SLEEP: Final = "sleep 100000"
_STACK: Final = "shop"
_POLL_SECONDS: Final = 0.02
_ROLES: Final = {  # by a part of the command line
    "workers.agent": "agent",
    "workers.manager": "manager",
    "workers.template": "fork server",
    "workers.names": "DNS server",
    "zygote": "zygote",
    "endpoint": "endpoint",
    "supervisord": "supervisord",
    "swarmd run": "parent",
    "sandbox": "sandbox",
    "PM2": "PM2",
}
_DEVICES: Final = b"""\
link set lo up
link add lan0 up type veth peer lan1
link set lan1 up
address add 192.0.2.1/24 dev lan0
route add default dev lan0
"""
_HEADER: Final = """\
[supervisord]
nodaemon=true
logfile=%(here)s/supervisord.log
pidfile=%(here)s/supervisord.pid
childlogdir=%(here)s
[unix_http_server]
file=%(here)s/supervisord.sock
[supervisorctl]
serverurl=unix://%(here)s/supervisord.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
"""


@dataclass(frozen=True, slots=True)
class Program:
    """A section of the file. Its script runs in the file's directory."""

    name: str
    script: str
    count: int = 1
    settings: Sequence[str] = ()
    has_overlay: bool = False
    """Whether to delete `network_mode` from the converted service."""
    has_private_network: bool = False

    def section(self) -> str:
        lines = [f"[program:{self.name}]", f"command=sh -c {shlex.quote(self.script)}"]
        if self.count > 1:
            lines += [f"numprocs={self.count}", "process_name=%(process_num)d"]
        return "\n".join((*lines, "directory=%(here)s", *self.settings, ""))


class Manager(ABC):
    """A running process manager. A command that fails raises CalledProcessError."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.file = directory / "supervisord.conf"

    def write(self, *programs: Program) -> None:
        """Replace the programs in the file, without applying it."""
        self.file.write_text(_HEADER + "".join(map(Program.section, programs)))

    @abstractmethod
    def apply(self) -> None:
        """Apply the file, and return when its programs have run for `startsecs`."""

    @abstractmethod
    def control(self, verb: str, program: Program) -> None:
        """Start or restart a program, and return when it has run for `startsecs`."""

    @abstractmethod
    def list_processes(self) -> str:
        """Return the listing of all programs."""

    @abstractmethod
    def pids(self) -> list[int]:
        """Return the manager's own processes, without the programs."""

    def supervisord(self) -> psutil.Process:
        """Return the parent of the programs, which reads their output."""
        return next(
            process
            for process in map(psutil.Process, self.pids())
            if any(argument.endswith("supervisord.conf") for argument in process.cmdline())
        )

    def total_cpu_seconds(self) -> float:
        """Return the CPU time of the manager, its running programs and all finished commands."""
        programs = (child.pid for child in self.supervisord().children())
        return cpu_seconds({*self.pids(), *programs}) + command_cpu_seconds()


class Supervisord(Manager):
    """Plain supervisord, driven by supervisorctl."""

    def apply(self) -> None:
        self._ctl("update")  # This does not wait for the programs.
        transport = SupervisorTransport(serverurl=f"unix://{self.file.with_suffix('.sock')}")
        with xmlrpc.client.ServerProxy("http://localhost", transport) as proxy:
            rpc: Any = proxy.supervisor
            while any(info["statename"] == "STARTING" for info in rpc.getAllProcessInfo()):
                time.sleep(_POLL_SECONDS)

    def control(self, verb: str, program: Program) -> None:
        self._ctl(verb, f"{program.name}:*" if program.count > 1 else program.name)

    def list_processes(self) -> str:
        return self._ctl("status")

    def pids(self) -> list[int]:
        return [int(self.file.with_suffix(".pid").read_text())]

    def _ctl(self, *args: str) -> str:
        return run("supervisorctl", "-c", str(self.file), *args)


class Endpoint(Supervisord):
    """A swarmd node with the deployed file, driven by supervisorctl."""

    def __init__(self, directory: Path, node: Daemon) -> None:
        super().__init__(directory)
        self.node = node

    def pids(self) -> list[int]:
        return manager_pids(self.node.home)


class Swarmd(Manager):
    """A swarmd node with the converted file."""

    def __init__(self, directory: Path, node: Daemon, *, sandbox: bool) -> None:
        super().__init__(directory)
        self.node = node
        self._sandbox = sandbox
        self._stack_file = directory / "stack.yml"

    def write(self, *programs: Program) -> None:
        super().write(*programs)
        stack = yaml.safe_load(self.ctl("stack", "from-supervisor", str(self.file)))
        for program in programs:
            service = stack["services"][program.name]
            if program.has_overlay:
                del service["network_mode"]
            if program.has_private_network:
                service.setdefault("x-swarmd", {})["private_network"] = True
            if self._sandbox:
                options = service.setdefault("x-swarmd", {})
                options |= {"sandbox": True, "writable_path": [str(self.directory)]}
        self._stack_file.write_text(yaml.safe_dump(stack))

    def apply(self) -> None:
        self._swarmd("deploy", f"--name={_STACK}", str(self._stack_file))

    def control(self, verb: str, program: Program) -> None:
        self._swarmd(verb, program.name)

    def list_processes(self) -> str:
        return self._swarmd("status")

    def pids(self) -> list[int]:
        return manager_pids(self.node.home)

    def ctl(self, *args: str) -> str:
        return run("swarmctl", "--socket", str(self.node.socket), *args)

    def _swarmd(self, verb: str, *args: str) -> str:
        return run("swarmd", verb, f"--state-dir={self.node.state_dir.root}", *args)


@contextlib.contextmanager
def running_supervisord() -> Iterator[Manager]:
    """Yield plain supervisord without programs."""
    with tempfile.TemporaryDirectory() as directory:
        manager = Supervisord(Path(directory))
        manager.write()
        command = [_script("supervisord"), "-c", str(manager.file)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            try:
                wait(manager.file.with_suffix(".pid").exists)
                yield manager
            finally:
                process.terminate()


@contextlib.contextmanager
def running_swarmd(*, sandbox: bool = False, networks: bool = False) -> Iterator[Swarmd]:
    """Yield a node without services."""
    with (
        tempfile.TemporaryDirectory() as directory,
        daemon(SWARMD_NETWORKS="auto" if networks else "off") as node,
    ):
        node.start()
        yield Swarmd(Path(directory), node, sandbox=sandbox)


@contextlib.contextmanager
def running_endpoint(*programs: Program) -> Iterator[Endpoint]:
    """Yield the endpoint of a deployed file with these programs."""
    with tempfile.TemporaryDirectory() as directory, daemon() as node:
        node.start()
        manager = Endpoint(Path(directory), node)
        manager.write(*programs)
        run("swarmd", "deploy", f"--state-dir={node.state_dir.root}", str(manager.file))
        yield manager


def sleepers(count: int) -> list[Program]:
    return [Program(f"app{number}", f"exec {SLEEP}") for number in range(count)]


def prepare_host() -> bool:
    """Compile the source and enter a network namespace. Return whether the latter is permitted."""
    for package in ("swarmd", "workers"):  # as an installation does
        compileall.compile_dir(ROOT / package, quiet=1)
    # Raising supervisord's minfds instead would slow down each of its forks.
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    if LIBC.unshare(CLONE_NEWNET):
        click.echo("Skipping the overlay network, which requires root.", err=True)
        return False
    subprocess.run(["ip", "-batch", "-"], input=_DEVICES, check=True)
    return True


def manager_pids(directory: Path) -> list[int]:
    """Return the processes of the manager that has its files in `directory`, except programs."""
    return sorted(item.pid for item, command in _family(directory).items() if command != SLEEP)


def program_processes(directory: Path) -> list[psutil.Process]:
    return [item for item, command in _family(directory).items() if command == SLEEP]


def _family(directory: Path) -> dict[psutil.Process, str]:
    """Return the commands of the processes that name the directory, and of their descendants."""
    commands = {
        process: " ".join(process.info["cmdline"] or ())
        for process in psutil.process_iter(["cmdline"])
    }
    family = {}
    for root in (process for process, command in commands.items() if str(directory) in command):
        with contextlib.suppress(psutil.NoSuchProcess):
            family |= {
                item: commands.get(item, "") for item in (root, *root.children(recursive=True))
            }
    return family


def describe(pid: int) -> str:
    """Return the role of one of a manager's own processes."""
    command = " ".join(psutil.Process(pid).cmdline())
    return next((role for word, role in _ROLES.items() if word in command), command)


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the CPU time of processes. Unlike /proc/PID/stat, their clocks are not rounded."""
    clock = ctypes.c_int()
    return sum(
        time.clock_gettime(clock.value)
        for pid in pids
        if not LIBC.clock_getcpuclockid(pid, ctypes.byref(clock))
    )


def command_cpu_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return children.ru_utime + children.ru_stime


def _script(name: str) -> str:
    return str(Path(sys.executable).with_name(name))


def run(name: str, *args: str) -> str:
    command = [_script(name), *args]
    try:
        return subprocess.check_output(command, stderr=subprocess.PIPE, text=True, timeout=TIMEOUT)
    except subprocess.CalledProcessError as error:
        error.add_note(error.stdout + error.stderr)
        raise
