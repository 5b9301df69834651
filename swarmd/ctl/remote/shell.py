"""Run shell scripts as root on a server, through the system's `ssh` or on this host."""

import asyncio
import contextlib
import shlex
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmd.ctl.remote import ssh
from swarmd.ctl.remote.hosts import Host
from swarmd.errors import PermissionDeniedError, SwarmError, UnavailableError

_MARKER: Final = "swarmctl-script-started"
_AS_ROOT: Final = (
    '[ "$(id -u)" = 0 ] || set -- sudo -n -- env "SSH_CONNECTION=$SSH_CONNECTION" "$@"; exec "$@"'
)
_PREAMBLE: Final = (
    f"exec 2>&1; echo {_MARKER}; export PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin"
    " DEBIAN_FRONTEND=noninteractive; "
)
_MAX_OUTPUT_BYTES: Final = 16 << 20
_ERROR_LINES: Final = 20


class Result(NamedTuple):
    """A script's exit status, and its standard output and error together."""

    status: int
    output: str


@dataclass(frozen=True, slots=True)
class Shell:
    """A server's root shell. A user other than root needs `sudo` without a password."""

    host: Host | None
    """None for the host that runs this command."""

    @property
    def label(self) -> str:
        return self.host.label if self.host else "this host"

    async def run(
        self, script: str, stdin: bytes = b"", on_line: Callable[[str], None] | None = None
    ) -> Result:
        """Run a script with `sh -e`. Raise UnavailableError if the connection fails.

        Other users can read the script in the process list, so pass secrets in `stdin`. After a
        failed connection, the next call for that host pauses first, so callers can simply retry.
        """
        command = ["sh", "-c", _AS_ROOT, "sh", "sh", "-ec", _PREAMBLE + script]
        if self.host:
            command = ssh.command_line(self.host, shlex.join(command))
            await asyncio.sleep(ssh.PACER.claim(self.host, can_wait=True))
        # A shared connection outlives this ssh, and would keep a pipe open.
        with tempfile.TemporaryFile() as errors:
            pipe = asyncio.subprocess.PIPE
            process = await asyncio.create_subprocess_exec(
                *command, stdin=pipe, stdout=pipe, stderr=errors
            )
            assert process.stdin is not None
            assert process.stdout is not None
            try:
                process.stdin.write(stdin)
                process.stdin.close()
                has_started, output = await _read_output(process.stdout, on_line)
                status = await process.wait()
                with contextlib.suppress(ConnectionError):  # asyncio would log unread input
                    await process.stdin.wait_closed()
            finally:
                if process.returncode is None:
                    with contextlib.suppress(ProcessLookupError, PermissionError):
                        process.terminate()
                        await process.wait()
            messages = ssh.join_messages(ssh.read_messages(errors), "" if has_started else output)
            is_shared = status != ssh.FAILED and not ssh.has_own_connection(errors)
        if self.host:
            ssh.PACER.record(self.host, is_shared=is_shared)
            if status == ssh.FAILED and (messages or not has_started):
                advice = ssh.advise(self.host, messages)
                raise UnavailableError(with_output(f"{self.label}: {advice}", messages))
        if not has_started:
            problem = (
                f"{self.label}: cannot run commands as root: the account needs a shell without a"
                " forced command and, unless it is root, sudo without a password"
            )
            raise PermissionDeniedError(with_output(problem, messages))
        return Result(status, output)

    async def check(self, action: str, script: str, stdin: bytes = b"") -> str:
        """Return a script's output, or raise SwarmError with "cannot ACTION" and its last lines."""
        status, output = await self.run(script, stdin)
        if status:
            problem = f"cannot {action} on {self.label} (exit status {status})"
            raise SwarmError(with_output(problem, output))
        return output


def with_output(problem: str, output: str) -> str:
    """Append the last lines of a program's output to a message."""
    return "\n    ".join((problem, *output.splitlines()[-_ERROR_LINES:]))


async def _read_output(
    stream: asyncio.StreamReader, on_line: Callable[[str], None] | None
) -> tuple[bool, str]:
    """Return whether the script has started, and its output or else that of the login."""
    has_started, output = False, bytearray()
    while not stream.at_eof():
        try:
            line = await stream.readuntil()
        except asyncio.IncompleteReadError as error:
            line = error.partial
        except asyncio.LimitOverrunError as error:
            line = await stream.read(error.consumed)
        if not has_started and line.endswith(f"{_MARKER}\n".encode()):
            has_started, output = True, bytearray()
        elif line:
            output += line
            del output[:-_MAX_OUTPUT_BYTES]
            if on_line and has_started:
                on_line(line.decode(errors="replace").rstrip())
    return has_started, output.decode(errors="replace").strip()
