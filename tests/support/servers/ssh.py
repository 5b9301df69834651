"""Real SSH servers on simulated hosts, and an unprivileged client on another one.

with account() as user, Laptop(net.host()) as laptop, Sshd(node, laptop) as sshd:
    sshd.authorize(user)
    laptop.run("swarmctl", "--host", sshd.url(user), "service", "ls")
"""

import contextlib
import os
import pwd
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

import psutil
import pytest

from tests.support.network.networks import Host, NetNode
from tests.support.nodes.cluster import wait

FORCED_COMMAND = 'restrict,command="swarmctl dial-stdio"'
PATH = f"{Path(sys.executable).parent}:/usr/local/bin:/usr/bin:/bin"
_SSHD = "/usr/sbin/sshd"
_PROGRAMS = (_SSHD, "ssh", "ssh-keygen", "setpriv", "useradd", "userdel")


@contextlib.contextmanager
def account() -> Iterator[pwd.struct_passwd]:
    """Create a Unix user with an empty home directory."""
    if missing := [name for name in _PROGRAMS if shutil.which(name) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    name = f"swd{secrets.token_hex(4)}"
    # A random UID is not reused by a parallel test while this user's processes exit.
    options = [f"--uid={100_000 + secrets.randbelow(1 << 24)}", "--no-log-init", "--no-user-group"]
    with tempfile.TemporaryDirectory(prefix="swd") as home:
        options += ["--no-create-home", f"--home-dir={home}", "--shell=/bin/bash", "--password=*"]
        subprocess.run(["useradd", *options, name], check=True, capture_output=True)
        try:
            user = pwd.getpwnam(name)
            os.chown(home, user.pw_uid, user.pw_gid)
            yield user
        finally:
            _kill([p for p in psutil.process_iter(["username"]) if p.info["username"] == name])
            subprocess.run(["userdel", "--force", name], check=True, capture_output=True)


def _kill(processes: list[psutil.Process]) -> None:
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()


def _generate_key(path: Path) -> list[str]:
    return ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(path)]


class Laptop:
    """A user with an SSH key on a host that runs no node."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self._cleanup = contextlib.ExitStack()
        self.user = self._cleanup.enter_context(account())
        self.home = Path(self.user.pw_dir)
        self.environment = {"PATH": PATH, "HOME": str(self.home), "TMPDIR": str(self.home)}

    def __enter__(self) -> Self:
        with self._cleanup:
            if self.run("swarmctl", "--version", status=None).returncode:
                pytest.skip("other users cannot run swarmctl from this checkout")
            self.run("mkdir", "-m", "700", ".ssh")
            self.run(*_generate_key(self.home / ".ssh/id_ed25519"))
            self._cleanup = self._cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def argv(self, *command: str, user: pwd.struct_passwd | None = None) -> list[str]:
        user = user or self.user
        ids = (f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups")
        return self.host.enter("setpriv", *ids, "env", *command)

    def run(
        self, *command: str, status: int | None = 0, stdin: str = ""
    ) -> "subprocess.CompletedProcess[str]":
        """Run a command, which may start with variables. Check its exit status unless None."""
        result = subprocess.run(
            self.argv(*command), input=stdin, timeout=180, check=False, **self._options
        )
        assert status in (None, result.returncode), f"{command}: {result.stdout}{result.stderr}"
        return result

    @contextlib.contextmanager
    def spawn(self, *command: str) -> Iterator[Any]:
        with subprocess.Popen(
            self.argv(*command), stdin=subprocess.DEVNULL, **self._options
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    @property
    def _options(self) -> dict[str, Any]:
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        # Without a controlling terminal, ssh cannot prompt the developer.
        return {"env": self.environment, "cwd": self.home, "start_new_session": True, **pipes}


class Sshd:
    """An SSH server on a node's host, whose key the laptop trusts."""

    def __init__(self, node: NetNode, laptop: Laptop) -> None:
        self.node = node
        self._laptop = laptop
        self._directory = node.root / "ssh"
        self._directory.mkdir(0o755)
        node.root.chmod(0o711)
        key = self._directory / "host_key"
        subprocess.run(_generate_key(key), check=True)
        with (laptop.home / ".ssh/known_hosts").open("a") as known_hosts:
            known_hosts.write(f"{node.host.address} {key.with_suffix('.pub').read_text()}")
        (self._directory / "config").write_text(
            f"HostKey {key}\nAuthorizedKeysFile {self._directory}/%u\nStrictModes no\n"
            "PidFile none\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
            f"SetEnv PATH={PATH} SWARM_SOCKET={node.socket}\n"
        )

    def __enter__(self) -> Self:
        Path("/run/sshd").mkdir(0o755, exist_ok=True)
        log = self._directory / "log"
        log.write_text("")
        options = ("-D", "-f", f"{self._directory}/config", "-E", str(log))
        self._process = subprocess.Popen(self.node.host.enter(_SSHD, *options))
        wait(lambda: "Server listening" in self.log or self._process.poll() is not None, "sshd")
        assert self._process.poll() is None, self.log
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the server and drop its connections."""
        if self._process.poll() is None:
            server = psutil.Process(self._process.pid)
            _kill([server, *server.children(recursive=True)])
            self._process.wait()

    @property
    def log(self) -> str:
        return (self._directory / "log").read_text()

    def authorize(self, user: pwd.struct_passwd, options: str = "") -> None:
        """Let the laptop's key log in as the user."""
        key = (self._laptop.home / ".ssh/id_ed25519.pub").read_text()
        (self._directory / user.pw_name).write_text(f"{options} {key}".lstrip())

    def url(self, user: pwd.struct_passwd) -> str:
        return f"ssh://{user.pw_name}@{self.node.host.address}"

    def drop_connections(self) -> None:
        _kill(psutil.Process(self._process.pid).children(recursive=True))
