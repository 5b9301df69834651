"""A server that imports swarmd once and forks a node for each request from fork_client.

Each fork runs `swarmd run`, and forks again for its template process and its agent's supervisord.
gRPC is not fork-safe once in use, so every fork happens before that process uses gRPC.
"""

import asyncio
import atexit
import contextlib
import gc
import importlib
import json
import math
import os
import signal
import socket
import ssl
import sys
import traceback
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from supervisor import rpcinterface, supervisord  # noqa: F401  preload for supervisord

from swarmd.supervision import template as template_manager
from swarmd.supervision import template_process
from swarmd.supervision.environment import child_environment
from swarmd.system.libc import LIBC
from tests.support.host import cgroups
from tests.support.host.delays import SEED_VARIABLE, delay_node
from tests.support.host.namespaces import enter_network_namespace
from tests.support.host.process_marks import set_mark
from tests.support.nodes.fork_client import MAX_REQUEST_BYTES, SOCKET_FD_VARIABLE, ForkedProcess
from workers import template
from workers.agent.executors.supervisor import private_supervisord
from workers.agent.executors.supervisor.plugin import interface  # noqa: F401  preload

_PRELOADED_MODULES: Final = (
    "swarmd.cli.main",
    "swarmd.node",
    "workers.agent.__main__",
    "workers.etcd.__main__",
    "workers.manager.__main__",
)


def _serve(link: socket.socket) -> None:
    """Serve until the socket closes, even if the thread that started this process exits."""
    while True:
        line, descriptors, _, _ = socket.recv_fds(link, MAX_REQUEST_BYTES, 1)
        if not line:
            return
        if pid := template.fork_orphan():
            os.close(descriptors[0])
            link.send(str(pid).encode())
        else:
            link.close()
            _run_node(**json.loads(line), log=descriptors[0])


def _run_node(
    *, argv: list[str], environment: dict[str, str], network: str, mark: int, cgroup: str, log: int
) -> NoReturn:
    """Run `python -m swarmd run` in this forked process."""
    set_mark(mark)
    if cgroup:
        cgroups.join(Path(cgroup))
    if seed := environment.get(SEED_VARIABLE):
        delay_node(seed)
    if network:
        enter_network_namespace(network)
    for fd in (1, 2):
        os.dup2(log, fd)
    os.close(log)
    _set_environment(environment)
    template.set_process_title(*argv)
    gc.enable()
    execute = template_process.execute

    def fork_first(environment: Mapping[str, str]) -> template_process.TemplateProcess:
        template_process.execute = execute  # later forks would inherit a loop and threads
        return _fork_template(environment)

    template_process.execute = fork_first
    template_manager.IDLE_TIMEOUT_SECONDS = math.inf  # a new template would repeat the imports
    sys.argv = argv[2:]
    importlib.import_module("swarmd.__main__").run()
    sys.exit()


def _fork_template(environment: Mapping[str, str]) -> template_process.TemplateProcess:
    parent_socket, child_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    parent_socket.setblocking(False)
    pid = os.fork()
    if pid:
        child_socket.close()
        return template_process.TemplateProcess(
            ForkedProcess(pid), parent_socket, template_process.source_mtime()
        )
    parent_socket.close()
    template.exit_with_parent()
    os.setsid()
    _set_environment(child_environment(environment))
    template.set_process_title(sys.executable, "-P", "-m", "workers.template")
    sys.modules["ssl"] = ssl  # the parent process blocks this import
    agent = importlib.import_module("workers.agent.__main__")
    agent.main = _with_supervisord(agent.main)
    gc.disable()
    template.serve(child_socket)
    os._exit(0)


def _with_supervisord(main: Callable[[Any], Awaitable[None]]) -> Callable[[Any], Awaitable[None]]:
    """Wrap the agent's main function to fork its supervisord before gRPC is in use."""

    async def wrapper(link: Any) -> None:
        private_supervisord.execute = _fork_supervisord()
        await main(link)

    return wrapper


def _fork_supervisord() -> Callable[..., Awaitable[tuple[int, str]]]:
    """Fork a standby process and return a replacement for `private_supervisord.execute`."""
    options_read, options_write = os.pipe()
    output_read, output_write = os.pipe()
    pid = os.fork()
    if not pid:
        os.dup2(options_read, 0)
        for fd in (1, 2):
            os.dup2(output_write, fd)
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        _run_supervisord()
    os.close(options_read)
    os.close(output_write)
    execute = private_supervisord.execute

    def start_blocking(options: Sequence[str]) -> tuple[int, str]:
        with os.fdopen(options_write, "w") as file:
            json.dump(options, file)
        with os.fdopen(output_read) as file:
            text = file.read()
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), text

    async def start(*options: str) -> tuple[int, str]:
        private_supervisord.execute = execute  # the standby process can be used only once
        return await asyncio.to_thread(start_blocking, options)

    return start


def _run_supervisord() -> NoReturn:
    """Read options from stdin and run supervisord. Exit if the agent exits without sending any."""
    options = sys.stdin.read()
    status: Any = 0
    if options:
        os.chdir("/")
        os.setsid()
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        atexit._clear()  # inherited from the agent
        _set_environment(private_supervisord.environment())
        template.set_process_title(
            sys.executable, "-m", "supervisor.supervisord", *json.loads(options)
        )
        try:
            supervisord.main(json.loads(options))
        except SystemExit as error:
            status = error.code
        except BaseException:  # noqa: BLE001  never return into the agent's code
            traceback.print_exc()
            status = 1
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(status or 0)


def _set_environment(environment: Mapping[str, str]) -> None:
    """Replace the process environment, including the copy visible in /proc."""
    os.environ.clear()
    os.environ.update(environment)
    with contextlib.suppress(AttributeError):
        LIBC.open_shift()  # defined if shifted_clock.c is preloaded
    template.overwrite_strings(template.ENVIRONMENT, [f"{k}={v}" for k, v in environment.items()])


if __name__ == "__main__":
    gc.disable()
    for module in _PRELOADED_MODULES:
        importlib.import_module(module)
    _serve(socket.socket(fileno=int(os.environ[SOCKET_FD_VARIABLE])))
