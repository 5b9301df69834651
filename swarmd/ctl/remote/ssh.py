"""Start the system's `ssh`, and run `swarmctl dial-stdio` on a manager with it."""

import os
import re
import shlex
import signal
import socket
import stat
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import IO, Final

import click

from swarmd.ctl.output.table import printable_text
from swarmd.ctl.remote.dial_stdio import MARKER
from swarmd.ctl.remote.hosts import Host
from swarmd.errors import UnavailableError

_OPTIONS: Final = ("-T", "-a", "-x", "-oClearAllForwardings=yes", "-oRemoteCommand=none")
_DEFAULTS: Final = {
    # The values of `ssh -G` that mean "not configured", and the options to use in that case.
    "connecttimeout": (("none",), "-oConnectTimeout=10"),
    # Debian's default is 300 with BatchMode.
    "serveraliveinterval": (("0", "300"), "-oServerAliveInterval=5"),
    # Without these, each session is a new connection. "true" also shares nothing between commands.
    "controlmaster": (("false", "true"), "-oControlMaster=auto"),
    "controlpersist": (("no",), "-oControlPersist=60"),
}
_DEFAULT_PORT: Final = 22
_MAX_DIRECTORY_CHARS: Final = 60  # leaves room for ssh's temporary name in a socket address
_NOTICE_SECONDS: Final = 2.0
# `ufw limit` rejects the sixth connection in 30 seconds. It counts a rejected one twice, so a
# lockout ends only if at most two attempts precede the next one within that time.
PAUSE_SECONDS: Final = 11.0
_MAX_GREETING_BYTES: Final = 1 << 20
_GREETING: Final = re.compile(re.escape(MARKER).encode() + rb" (ok|error) (.*)\n")
FAILED: Final = 255
_NOT_FOUND: Final = 127
# If the shared connection is full or was created twice, ssh reports that and uses its own.
_SHARING_NOTICE: Final = re.compile(
    r"(?m)^(?:mux_client_request_session: session request failed: Session open refused by peer"
    r"|ControlSocket .* already exists, disabling multiplexing)\n"
)
# No other message may explain the failure, as that of a jump host would.
_LOGIN_DROPPED: Final = re.compile(
    r"(?:(?:(?:kex|ssh)_exchange_identification: |Connection (?:closed|reset) by ).*\n)+"
)
# ssh has one exit status for all of its errors, so only its messages can select the advice.
_ADVICE: Final = {
    "HOST IDENTIFICATION HAS CHANGED": "the host key has changed: find out why, and only then"
    " remove the old key with `ssh-keygen -R`",
    "Host key verification failed": "the host key is not trusted: verify it and add it to"
    " known_hosts, for example by running `{ssh}`",
    "Permission denied": "authentication failed: check the user name, and that the key is in"
    " that user's authorized_keys (test with `{ssh}`)",
    "Could not resolve hostname": "cannot resolve the host name: check the address and"
    " ~/.ssh/config",
    "Connection refused": "connection refused: check the port, and that sshd is running; a"
    " firewall that limits connections needs a pause of 30 seconds",
    "": "the SSH connection failed: test it with `{ssh}`",
}


class LoginDroppedError(UnavailableError):
    """The server closed the connection without a reason, as sshd does beyond MaxStartups."""


class Pacer:
    """Keep this process below the rate at which firewalls accept new SSH connections.

    Sessions on a shared connection do not count. Any other attempt is followed by a pause.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._paused_until: dict[tuple[str, int], float] = {}
        self._lock = threading.Lock()

    def claim(self, host: Host, *, can_wait: bool) -> float:
        """Return the seconds until the next attempt, which is reserved unless it is too late."""
        with self._lock:
            if (until := self._paused_until.get(_server(host))) is None:
                return 0
            delay = max(until - self._now(), 0)
            if can_wait or not delay:
                self._paused_until[_server(host)] = self._now() + delay + PAUSE_SECONDS
            return delay

    def record(self, host: Host, *, is_shared: bool) -> None:
        """Note whether an attempt has left a connection that the next one can use."""
        with self._lock:
            if is_shared:
                self._paused_until.pop(_server(host), None)
            else:
                self._paused_until.setdefault(_server(host), self._now() + PAUSE_SECONDS)


PACER: Final = Pacer(time.monotonic)


def _server(host: Host) -> tuple[str, int]:
    return host.name, host.port or _DEFAULT_PORT


def runtime_directory() -> Path:
    """Return a directory for sockets that only this user can access, or raise UnavailableError."""
    name = f"swarmctl-{os.getuid()}"
    for parent in (os.environ.get("XDG_RUNTIME_DIR"), os.environ.get("TMPDIR"), "/tmp"):  # noqa: S108 - checked below
        path = Path(parent or "", name)
        # ssh and gRPC give a special meaning to some other characters.
        if len(str(path)) > _MAX_DIRECTORY_CHARS or not re.fullmatch(r"/[\w/.-]+", str(path)):
            continue
        try:
            path.mkdir(0o700, exist_ok=True)
            info = path.lstat()
        except OSError:
            continue
        if info.st_uid == os.getuid() and stat.S_ISDIR(info.st_mode) and not info.st_mode & 0o077:
            return path
    raise UnavailableError(
        f"cannot use /tmp/{name}: it must be a directory that only you can access; remove it, or"
        " set XDG_RUNTIME_DIR to another directory"
    )


class Session:
    """One ssh process. After `wait_ready`, `socket` is connected to the manager's API."""

    def __init__(self, host: Host, api: str, *, batch: bool) -> None:
        self.host = host
        path = ("--socket", host.socket) if host.socket else ()
        remote_command = shlex.join(("swarmctl", "dial-stdio", *path, api))
        command = command_line(host, remote_command, batch=batch)
        # Unlike a pipe, a file needs no reader, and a persistent connection may keep it open.
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115 - closed by close()
        self.socket, stdio = socket.socketpair()
        # ssh must stay in the terminal's foreground group to prompt, but commands still need the
        # connection to clean up after Ctrl+C.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            self._process = subprocess.Popen(  # noqa: S603 - validated arguments, no shell
                command,
                stdin=stdio.fileno(),
                stdout=stdio.fileno(),
                stderr=self._stderr,
                start_new_session=batch,  # BatchMode does not apply to jump hosts
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            stdio.close()

    def wait_ready(self, seconds: float) -> str:
        """Return the API's address on the manager, or raise UnavailableError."""
        deadline, output, shown = time.monotonic() + seconds, b"", ""
        self.socket.settimeout(min(seconds, _NOTICE_SECONDS))
        # Anything before the greeting is output of the shell's start-up files.
        while not (greeting := _GREETING.search(output)):
            if time.monotonic() > deadline or len(output) > _MAX_GREETING_BYTES:
                raise UnavailableError(
                    "`swarmctl dial-stdio` did not respond: check the account's shell start-up"
                    " files and forced command"
                )
            try:
                # The API's own data may follow the greeting.
                data = self.socket.recv(4096, socket.MSG_PEEK)
                data = self.socket.recv(data.find(b"\n") + 1 or len(data)) if data else b""
            except TimeoutError:  # ssh may be waiting for the user, as with a security key
                notice = read_messages(self._stderr).removeprefix(shown)
                click.echo(printable_text(notice), nl=False, err=True)
                shown += notice
                continue
            except OSError:
                data = b""
            if not data:
                reason = self._describe_failure(output)
                is_dropped = not output and _LOGIN_DROPPED.fullmatch(read_messages(self._stderr))
                raise (LoginDroppedError if is_dropped else UnavailableError)(reason)
            output += data
        self.socket.settimeout(None)
        text = greeting[2].decode(errors="replace")
        if greeting[1] != b"ok":
            raise UnavailableError(text)
        return text

    def has_failed_to_connect(self) -> bool:
        """After `wait_ready` has failed, return whether the cause was SSH, and not the API."""
        return self._process.poll() == FAILED

    def was_dropped(self) -> bool:
        """After the end of the output, return whether SSH failed, rather than the API closing."""
        return self._wait() != 0

    def terminate(self) -> None:
        """End the session, from any thread. A shared SSH connection stays open."""
        self._process.terminate()
        self._wait()

    def close(self) -> None:
        self.terminate()
        self.socket.close()
        self._stderr.close()

    def _wait(self) -> int:
        try:
            return self._process.wait(_NOTICE_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            return self._process.wait()

    def _describe_failure(self, output: bytes) -> str:
        status = self._wait()
        messages = join_messages(read_messages(self._stderr), output.decode(errors="replace"))
        if status == FAILED:
            advice = advise(self.host, messages)
        elif status == _NOT_FOUND:
            advice = "swarmctl is not on the PATH of SSH sessions: link it into /usr/local/bin"
        else:
            advice = (
                f"`swarmctl dial-stdio` did not start (exit status {status}): check the account's"
                " shell and forced command"
            )
        return "\n    ".join((advice, *messages.splitlines()[-20:]))


def command_line(host: Host, remote_command: str, *, batch: bool = False) -> list[str]:
    """Return the arguments that run a command on the host. With `batch`, ssh never prompts."""
    options = [*_OPTIONS, *_choose_defaults(host), *(["-oBatchMode=yes"] if batch else [])]
    return ["ssh", *options, *_destination(host), remote_command]


def read_messages(stderr: IO[bytes]) -> str:
    """Return what ssh has written to the file so far."""
    return _SHARING_NOTICE.sub("", _read(stderr))


def has_own_connection(stderr: IO[bytes]) -> bool:
    """Return whether ssh has reported that it cannot use the shared connection."""
    return bool(_SHARING_NOTICE.search(_read(stderr)))


def _read(stderr: IO[bytes]) -> str:
    text = os.pread(stderr.fileno(), _MAX_GREETING_BYTES, 0).decode(errors="replace")
    return text.replace("\r", "")


def join_messages(errors: str, output: str) -> str:
    """Combine both streams of a failed login. A cloud image names its user on standard output."""
    return f"{errors.strip()}\n{output.strip()}".strip()


def advise(host: Host, messages: str) -> str:
    """Return the cause and the fix of a failure of ssh itself."""
    ssh = shlex.join(word for word in ("ssh", *_destination(host)) if word != "--")
    return next(text for key, text in _ADVICE.items() if key in messages).format(ssh=ssh)


def _destination(host: Host) -> list[str]:
    user = ["-l", host.user] if host.user else []
    port = ["-p", str(host.port)] if host.port else []
    return [*user, *port, "--", host.name]


def _choose_defaults(host: Host) -> list[str]:
    """Return options for timeouts and connection sharing, unless the user has configured them."""
    try:
        result = subprocess.run(  # noqa: S603 - validated arguments, no shell
            ["ssh", "-G", *_OPTIONS, *_destination(host)],  # noqa: S607
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,  # the session reports an invalid configuration
        )
    except OSError as error:
        raise UnavailableError(f"cannot run ssh ({error.strerror}): install OpenSSH") from error
    config = dict(re.findall(r"(?m)^(\w+) (.*)$", result.stdout.decode(errors="replace")))
    options = [option for name, (unset, option) in _DEFAULTS.items() if config.get(name) in unset]
    if "controlpath" not in config:
        # Unlike ssh's %C, this separates hosts that differ only in their jump host, key or agent.
        key = sha256(result.stdout + os.environb.get(b"SSH_AUTH_SOCK", b"")).hexdigest()[:20]
        options += ["-oControlMaster=auto", f"-oControlPath={runtime_directory() / key}"]
    return options
