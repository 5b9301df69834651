"""Start, reload and stop the node's own nginx.

It runs as a daemon, so that it serves while swarmd restarts. Its processes are recognized by their
working directory, which the workers keep even if their master is killed.
"""

import asyncio
import contextlib
import errno
import os
import pwd
import re
import resource
import signal
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Final

import psutil

from swarmd.api.protos.proxy_pb2 import SiteTable
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.features import nginx_program
from swarmd.state.state_dir import StateDir, make_directory, swap_file
from swarmd.system import commands
from swarmd.system.trees import remove_tree
from workers.agent.networks.proxy import config, files
from workers.agent.networks.proxy.config import Config, Host
from workers.common.reconcile import Failures

log = get_logger(__name__)
_MIME_TYPES: Final = Path("/etc/nginx/mime.types")
_MAX_FILES: Final = 65536
_COMMAND_SECONDS: Final = 60.0
_STOP_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.02
_RELAY: Final = 'upstream: "http://unix:'
_FATAL: Final = re.compile(r"\[emerg\] (?:\d+#\d+: )?(.*)")
_RETRIED: Final = re.compile(rf"bind\(\) to .* \({errno.EADDRINUSE}: .*")


class RefusedError(SwarmError):
    """nginx could not start or reload with a configuration."""


class Nginx:
    """One node's nginx. `prepare` must precede `test` and `load`."""

    def __init__(self, state_dir: StateDir, clock: Clock) -> None:
        self._directory = state_dir.volatile.nginx.resolve()
        self._clock = clock
        self._program = ""
        self._host: Host | None = None
        self._logs: set[tuple[Path, int]] = set()
        self._switches = Failures("switch to the updated nginx", clock)

    async def prepare(self) -> None:
        """Inspect the host and create what nginx needs, or raise SwarmError or OSError."""
        if os.geteuid():
            raise SwarmError("the proxy needs root: start swarmd as root, or use --constraint")
        self._host = await asyncio.to_thread(self._inspect_host)

    async def test(self, table: SiteTable) -> str:
        """Return why nginx refuses these sites, or ""."""
        self._write("test.conf", table)
        make_directory(cwd := self._directory / "test")
        return await self._run("-t", "-c", str(self._directory / "test.conf"), cwd=cwd)

    async def load(self, table: SiteTable) -> None:
        """Start or reload nginx, and wait until it serves these sites. Raise SwarmError."""
        rendered = self._write("nginx.conf", table)
        self.set_flag(config.DRAINED_FILE, is_set=table.drained)
        if (master := self._master()) is None:
            await self._start()
        elif await self._loaded_digest() != rendered.digest:
            files.remove_unused_sockets(self._directory)
            await self._reload(master, rendered.digest)
        for path in (*self._directory.glob("*.pem"), *self._directory.glob("*.conf")):
            if path.name not in (*rendered.files, "nginx.conf"):
                path.unlink()

    def set_flag(self, name: str, *, is_set: bool) -> None:
        """Create or delete a file that nginx tests in each health check, without a reload."""
        if not is_set:
            (self._directory / name).unlink(missing_ok=True)
        elif self._directory.exists():
            (self._directory / name).touch()

    def is_healthy(self) -> bool:
        """Return whether nginx runs, and does not report that the node is cut off."""
        return self._master() is not None and not (self._directory / config.CUT_OFF_FILE).exists()

    async def maintain(self, *, is_resync: bool) -> bool:
        """Log nginx's errors, switch to an upgraded program, and return whether nginx runs."""
        self._drain_log()
        if (master := self._master()) is not None and is_resync:
            await self._switch_if_outdated(master)
            if (master := self._master()) is not None:
                processes = await asyncio.to_thread(self._processes)
                _signal([other for other in processes if _is_master(other) and other != master])
        return master is not None

    def check_files(self) -> bool:
        """Rotate and reopen the logs, and return whether the free space needs a reload. Blocks."""
        if self._host is None or (master := self._master()) is None:
            return False
        files.rotate_access_log()
        if (logs := files.list_logs(master)) != self._logs:  # also after logrotate
            files.create_access_log()
            _signal([master], signal.SIGUSR1)
            self._logs = logs
        return files.has_room(had_room=self._host.has_room) != self._host.has_room

    async def stop(self) -> None:
        """Stop nginx after a short time for open requests, and delete its files."""
        self._switches.clear()
        if not self._directory.exists():
            return
        for signum in (signal.SIGQUIT, signal.SIGKILL):
            processes = await asyncio.to_thread(self._processes)
            _signal(processes, signum)
            await self._wait(lambda: not any(map(self._is_ours, processes)), _STOP_SECONDS)  # noqa: B023
        with contextlib.suppress(OSError):
            remove_tree(self._directory)

    async def _switch_if_outdated(self, master: psutil.Process) -> None:
        """Hand the listeners to a new master if the program or a library has been replaced."""
        if replaced := nginx_program.replaced_files(master):
            log.info("switching to the updated nginx", extra=fields(files=" ".join(replaced)))
            # nginx ignores the signal while the previous master waits for its workers, which can
            # take a day. They finish their connections without it.
            with contextlib.suppress(psutil.NoSuchProcess):
                if (previous := master.parent()) and self._is_ours(previous):
                    _signal([previous, *set(previous.children()) - {master}])
                    _signal([previous], signal.SIGKILL)
                    await self._wait(lambda: master.ppid() != previous.pid, _STOP_SECONDS)
            _signal([master], signal.SIGUSR2)
            await self._wait(lambda: self._master() not in (None, master), _STOP_SECONDS)
            # There is no PID file until the new master has loaded its certificates, or has failed.
            await self._wait(lambda: self._master() or not self._is_ours(master), _COMMAND_SECONDS)
            if self._master() == master:
                reason = self._explain(self._drain_log()) or "it did not start"
                self._switches.add(f"{reason}: run `swarmd doctor`")
                return
        self._switches.clear()

    def _inspect_host(self) -> Host:
        make_directory(self._directory)  # It shows `swarmd doctor` that this node is selected.
        self._program, version = nginx_program.find_nginx()
        if not _has_user():
            _create_user()
        self._directory.chmod(0o711)  # for the workers; the parent keeps all other users out
        if not (certificate := self._directory / config.ADDRESS_CERTIFICATE).exists():
            swap_file(certificate, files.create_address_certificate())
        return Host(
            self._directory,
            version=version,
            has_ipv6=_has_ipv6(),
            cpus=len(os.sched_getaffinity(0)),
            max_files=min(_MAX_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]),
            mime_types=_MIME_TYPES if _MIME_TYPES.exists() else None,
            access_log=files.create_access_log(),
            has_room=files.has_room(had_room=self._host is None or self._host.has_room),
        )

    def _write(self, name: str, table: SiteTable) -> Config:
        assert self._host is not None
        rendered = config.render(table, self._host)
        for file_name in rendered.files.keys() - set(os.listdir(self._directory)):  # noqa: PTH208
            swap_file(self._directory / file_name, rendered.files[file_name])
        swap_file(self._directory / name, os.fsencode(rendered.text))
        return rendered

    async def _run(self, *arguments: str, cwd: Path) -> str:
        """Run nginx, and return its fatal error or "". Raise SwarmError for any other failure."""
        try:
            result = await asyncio.to_thread(
                subprocess.run,
                [self._program, "-e", "stderr", *arguments],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                cwd=cwd,
                env={},
                start_new_session=True,
                timeout=_COMMAND_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise SwarmError(f"nginx did not respond in {_COMMAND_SECONDS:g} s") from error
        output = result.stderr.decode(errors="replace")
        if result.returncode and not _FATAL.search(output):
            raise SwarmError(f"nginx exited with status {result.returncode}: {output.strip()}")
        return self._explain(output) if result.returncode else ""

    def _explain(self, output: str) -> str:
        """Return the first fatal error in nginx's output, without the names of generated files."""
        if (fatal := _FATAL.search(output)) is None:
            return ""
        prefix = re.escape(f"{self._directory}/")
        text = re.sub(rf" in {prefix}\w{{32}}\.conf:(\d+)", r" in line \1 of the include", fatal[1])
        text = re.sub(rf" in {prefix}\w+\.conf:\d+|{prefix}", "", text)
        return f"nginx refused the configuration: {text}"

    async def _start(self) -> None:
        _signal(await asyncio.to_thread(self._processes))  # They finish their requests.
        for path in self._directory.glob("*.sock"):
            path.unlink(missing_ok=True)
        if conflict := await asyncio.to_thread(nginx_program.find_conflict, self._directory):
            raise SwarmError(": ".join(conflict))
        if error := await self._run("-c", str(self._directory / "nginx.conf"), cwd=self._directory):
            raise RefusedError(error)
        await self._wait(self._master, _STOP_SECONDS)
        log.info("nginx started")

    async def _reload(self, master: psutil.Process, digest: str) -> None:
        """Confirm the reload, because nginx keeps its old configuration after an error."""
        self._drain_log()
        _signal([master], signal.SIGHUP)
        output, deadline = "", self._clock.monotonic() + _COMMAND_SECONDS
        while await self._loaded_digest() != digest:
            lines = self._drain_log().splitlines(keepends=True)
            output += "".join(line for line in lines if f"] {master.pid}#" in line)
            if not all(map(_RETRIED.fullmatch, _FATAL.findall(output))):
                raise RefusedError(self._explain(output))
            if self._clock.monotonic() > deadline or not self._is_ours(master):
                raise SwarmError("nginx did not load its new configuration")
            await self._clock.sleep(_POLL_SECONDS)

    async def _loaded_digest(self) -> str:
        def ask() -> str:
            with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(_STOP_SECONDS)
                connection.connect(str(self._directory / config.DIGEST_SOCKET))
                connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                with connection.makefile(errors="replace") as response:
                    return response.read().rpartition("\n")[2]
            return ""

        return await asyncio.to_thread(ask)

    def _drain_log(self) -> str:
        """Return and remove nginx's new errors. Log only the last, because there can be many."""
        path = self._directory / config.ERROR_LOG
        text = path.read_text(errors="replace") if path.exists() else ""
        if lines := text.splitlines():
            os.truncate(path, 0)
            lines = [line for line in lines if _RELAY not in line] or lines  # It logs the cause.
            log.info("nginx reported errors", extra=fields(count=len(lines), last=lines[-1]))
        return text

    def _master(self) -> psutil.Process | None:
        return nginx_program.find_master(self._directory)

    def _processes(self) -> list[psutil.Process]:
        return list(filter(self._is_ours, psutil.process_iter()))

    def _is_ours(self, process: psutil.Process) -> bool:
        return nginx_program.runs_in(process, self._directory)

    async def _wait(self, condition: Callable[[], object], seconds: float) -> None:
        deadline = self._clock.monotonic() + seconds
        while not condition() and self._clock.monotonic() < deadline:
            await self._clock.sleep(_POLL_SECONDS)


def _has_user() -> bool:
    try:
        pwd.getpwnam(config.USER)
    except KeyError:
        return False
    return True


def _create_user() -> None:
    """Create the workers' user. A shared one would let tasks read the keys from their memory."""
    options = ("--system", "--user-group", "--no-create-home", "--home-dir=/nonexistent")
    useradd = nginx_program.which("useradd") or "useradd"
    try:
        commands.run(useradd, *options, "--shell=/bin/false", config.USER)
    except commands.CommandError:
        if not _has_user():  # Another node on this host may have just created it.
            raise


def _has_ipv6() -> bool:
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET6) as probe:
        probe.bind(("::", 0))
        return True
    return False


def _is_master(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.Error):
        return " ".join(process.cmdline()).startswith("nginx: master")
    return False


def _signal(processes: list[psutil.Process], signum: int = signal.SIGQUIT) -> None:
    """Send a signal. The default makes nginx close its listeners and finish its requests."""
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(signum)
