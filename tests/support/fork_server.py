"""python -m tests.support.fork_server: has imported what a node needs; each of the tests' is a copy.

A copy runs `swarmd run`, beside two more: its template, and what becomes its agent's supervisord.
gRPC survives no fork once it is in use, so each is made before anything of its node runs.
"""

import asyncio
import atexit
import contextlib
import ctypes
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
from typing import Any, Final, NoReturn

from supervisor import rpcinterface, supervisord  # noqa: F401  which its configuration names

from swarmd.supervision import template as kept_template
from swarmd.supervision import template_process
from swarmd.supervision.environment import child_environment
from tests.support.fork_client import MAX_REQUEST_BYTES, SOCKET_FD_VARIABLE, ForkedProcess
from tests.support.namespaces import enter_network_namespace
from workers import template
from workers.agent.executors.supervisor import private_supervisord
from workers.agent.executors.supervisor.plugin import interface  # noqa: F401  …

_IMPORTED: Final = (
    "swarmd.cli.main",
    "swarmd.node",
    "workers.agent.__main__",
    "workers.etcd.__main__",
    "workers.manager.__main__",
)


def _serve(link: socket.socket) -> None:
    """Until the tests' end closes it. A thread may have asked first, and its end is not theirs."""
    while True:
        line, descriptors, _, _ = socket.recv_fds(link, MAX_REQUEST_BYTES, 1)
        if not line:
            return
        if pid := template.fork_orphan():
            os.close(descriptors[0])
            link.send(str(pid).encode())
        else:
            link.close()
            _be(**json.loads(line), log=descriptors[0])


def _be(argv: list[str], environment: dict[str, str], network: str, log: int) -> NoReturn:
    """Be that `python -m swarmd run`."""
    if network:
        enter_network_namespace(network)
    for number in (1, 2):
        os.dup2(log, number)
    os.close(log)
    _live_in(environment)
    template.set_process_title(*argv)
    gc.enable()
    execute = template_process.execute

    def fork_first(environment: Mapping[str, str]) -> template_process.TemplateProcess:
        template_process.execute = execute  # by then this process has a loop, and perhaps threads
        return _forked_template(environment)

    template_process.execute = fork_first
    kept_template.IDLE_TIMEOUT_SECONDS = math.inf  # another would have to import
    sys.argv = argv[2:]
    importlib.import_module("swarmd.__main__").run()
    sys.exit()


def _forked_template(environment: Mapping[str, str]) -> template_process.TemplateProcess:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.setblocking(False)
    pid = os.fork()
    if pid:
        theirs.close()
        return template_process.TemplateProcess(
            ForkedProcess(pid), ours, template_process.source_mtime()
        )
    ours.close()
    template.exit_with_parent()
    os.setsid()
    _live_in(child_environment(environment))
    template.set_process_title(sys.executable, "-P", "-m", "workers.template")
    sys.modules["ssl"] = ssl  # which the parent does without
    agent = importlib.import_module("workers.agent.__main__")
    agent.main = _with_supervisord(agent.main)
    gc.disable()
    template.serve(theirs)
    os._exit(0)


def _with_supervisord(main: Callable[[Any], Awaitable[None]]) -> Callable[[Any], Awaitable[None]]:
    """The agent, beside a process that can be its supervisord: later gRPC lets none be forked."""

    async def with_it(link: Any) -> None:
        private_supervisord.execute = _forked_supervisord()
        await main(link)

    return with_it


def _forked_supervisord() -> Callable[..., Awaitable[tuple[int, str]]]:
    """What `own_supervisord.execute` is to be."""
    order, give = os.pipe()
    said, say = os.pipe()
    pid = os.fork()
    if not pid:
        os.dup2(order, 0)
        for number in (1, 2):
            os.dup2(say, number)
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        _be_supervisord()
    os.close(order)
    os.close(say)
    execute = private_supervisord.execute

    def told(options: Sequence[str]) -> tuple[int, str]:
        with os.fdopen(give, "w") as file:
            json.dump(options, file)
        with os.fdopen(said) as file:
            text = file.read()
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), text

    async def tell(*options: str) -> tuple[int, str]:
        private_supervisord.execute = execute  # this process can be it once
        return await asyncio.to_thread(told, options)

    return tell


def _be_supervisord() -> NoReturn:
    """Once it is told its options; without any it ends, as its agent has."""
    options = sys.stdin.read()
    status: Any = 0
    if options:
        os.chdir("/")
        os.setsid()
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        atexit._clear()  # those of an agent
        _live_in(private_supervisord.environment())
        template.set_process_title(
            sys.executable, "-m", "supervisor.supervisord", *json.loads(options)
        )
        try:
            supervisord.main(json.loads(options))
        except SystemExit as end:
            status = end.code
        except BaseException:  # noqa: BLE001  else it would go on as an agent
            traceback.print_exc()
            status = 1
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(status or 0)


def _live_in(environment: Mapping[str, str]) -> None:
    """Have that environment, also where /proc shows it."""
    os.environ.clear()
    os.environ.update(environment)
    with contextlib.suppress(AttributeError):
        ctypes.CDLL(None).open_shift()  # of shifted_clock.c, where that is loaded
    template.overwrite_strings(template.ENVIRONMENT, [f"{k}={v}" for k, v in environment.items()])


if __name__ == "__main__":
    gc.disable()
    for module in _IMPORTED:
        importlib.import_module(module)
    _serve(socket.socket(fileno=int(os.environ[SOCKET_FD_VARIABLE])))
