"""A small fork server that starts tasks on behalf of supervisord.

After a fork, both processes pay for every page that they write. This one is a new interpreter that
receives ready-made values, so it touches few. It uses CLONE_PARENT, so the new processes are
children of supervisord: they are reaped by it and die with it.

Its standard input is a socket. It sends GREETING, and then a PID or a negative errno per request.
"""

import contextlib
import errno
import gc
import marshal
import os
import signal
import socket
from typing import Final

import swarmd
from swarmd.system import libc
from workers.agent.spawn import pid_namespace
from workers.agent.spawn.setup import Descriptors, Setup, reset_signals

GREETING: Final = " ".join((swarmd.__version__, *Setup._fields)).encode()
"""supervisord keeps its plugin during an upgrade, and may then start a different zygote."""
MAX_REQUEST_BYTES: Final = 64 << 10  # Always fits in the socket buffer.
SYS_CLONE: Final = {"x86_64": 56, "aarch64": 220, "riscv64": 220}.get(os.uname().machine)
_CLONE_FLAGS: Final = 0x8000 | signal.SIGCHLD  # CLONE_PARENT
_ANCILLARY_BYTES: Final = socket.CMSG_LEN(64 * 4)
_syscall = libc.LIBC.syscall


def send(requests: socket.socket, setup: Setup, descriptors: Descriptors, *init_pipe: int) -> bool:
    """Send a request, unless it is too large. Raise OSError if the zygote has exited."""
    request = marshal.dumps((len(descriptors.sockets), tuple(setup)))
    if len(request) > MAX_REQUEST_BYTES:
        return False
    socket.send_fds(requests, [request], [*descriptors.sockets, *descriptors[:4], *init_pipe])
    return True


def serve() -> None:
    """Serve requests until supervisord closes the socket."""
    reset_signals()
    gc.disable()  # A collection in a child would copy every page.
    with socket.socket(fileno=0) as requests, contextlib.suppress(ConnectionError):
        requests.send(GREETING)
        while (message := requests.recvmsg(MAX_REQUEST_BYTES, _ANCILLARY_BYTES))[0]:
            descriptors = memoryview(message[1][0][2]).cast("i").tolist()
            requests.send(b"%d" % _fork(message[0], descriptors))


def _fork(request: bytes, received: list[int]) -> int:
    sockets, values = marshal.loads(request)  # noqa: S302 - from its parent
    stdin, stdout, stderr, errors, *init_pipe = received[sockets:]
    setup = Setup(*values)
    descriptors = Descriptors(stdin, stdout, stderr, errors, tuple(received[:sockets]))
    try:
        pid = pid_namespace.fork_into_new(_clone, *init_pipe) if init_pipe else _clone()
    except OSError as error:
        pid = -(error.errno or errno.EIO)
    if pid == 0:
        setup.run(descriptors)
    for descriptor in received:
        os.close(descriptor)
    return pid


def _clone() -> int:
    return libc.check(_syscall(SYS_CLONE, _CLONE_FLAGS, 0, 0, 0, 0))
