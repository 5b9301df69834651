"""Give containers that mount the Docker socket the node's Engine API instead.

The local Docker Engine is not in a swarm, so tools such as Traefik would find no services there.
Each task gets its own socket, served by `socket_relay`.
"""

import asyncio
import contextlib
import os
import socket
import stat
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.common.logs import fields, get_logger
from swarmd.config import ENGINE_API_SOCKET, NodeConfig
from swarmd.rules.settings import options
from workers.agent.executors.docker import socket_relay
from workers.agent.executors.docker.files import TaskFiles
from workers.agent.executors.errors import TemporaryError

log = get_logger(__name__)
DOCKER_SOCKET: Final = Path("/var/run/docker.sock")
_FILE_NAME: Final = "docker.sock"
_START_TIMEOUT: Final = 30.0


def find_engine_api(config: NodeConfig) -> Path | None:
    """Return the node's Engine API socket, or None if it has no Unix listener."""
    default = str(config.listen_control_api.with_name(ENGINE_API_SOCKET))
    for address in config.listen_engine_api or (default,):
        if address != "none" and not address.startswith("tcp://"):
            return Path(address.removeprefix("unix://")).absolute()
    return None


class ClusterSockets:
    """The Engine API sockets of one engine's containers. They are removed with the task's files."""

    def __init__(self, files: TaskFiles, engine_address: str, engine_api: Path | None) -> None:
        self._files = files
        self._engine_api = engine_api
        scheme, _, path = engine_address.partition("://")
        self._engine_socket = Path(path) if scheme == "unix" else DOCKER_SOCKET

    def create(self, task: api.Task, spec: api.ContainerSpec) -> list[dict[str, Any]]:
        """Start a relay if the task needs one, and return the mounts that replace the spec's.

        This call blocks and may raise ExecutorError.
        """
        originals = {self._engine_api.resolve(): self._engine_api} if self._engine_api else {}
        if options.of_task(task).docker_socket is options.DockerSocket.CLUSTER:
            for path in (DOCKER_SOCKET, self._engine_socket):
                originals[path.resolve()] = self._engine_socket
        matches = [
            (mount, original)
            for mount in spec.mounts
            if mount.type == api.Mount.BIND
            and "\0" not in mount.source
            and (original := originals.get(Path(os.path.realpath(mount.source))))
        ]
        if not matches:
            return []
        if self._engine_api is None:
            log.warning(
                "a task mounts the Docker socket but cannot see the cluster: this requires a local"
                " Docker Engine and a Unix socket in --listen-engine-api",
                extra=fields(task=task.id),
            )
            return []
        try:
            path = self._files.ensure_directory(task.id) / _FILE_NAME
            start_relay(path, self._engine_api, original=matches[0][1])
        except (OSError, subprocess.SubprocessError) as error:
            raise TemporaryError(f"cannot start the Docker socket relay: {error}") from error
        return [
            {"Type": "bind", "Source": str(path), "Target": mount.target}
            | {"ReadOnly": mount.readonly}
            for mount, _ in matches
        ]

    def find(self, task_id: str) -> Path | None:
        """Return the task's socket, if it has one."""
        return self._files.find(task_id, _FILE_NAME)


async def wait_relay_exit(path: Path) -> None:
    """Return once nothing listens on a task's socket."""
    while True:
        try:
            reader, writer = await asyncio.open_unix_connection(path)
            with contextlib.closing(writer):
                await reader.read()
        except (ConnectionRefusedError, FileNotFoundError):
            return
        except OSError:  # For example, the backlog is full.
            await asyncio.sleep(1)


def start_relay(path: Path, upstream: Path, original: Path) -> None:
    """Listen on `path` with the permissions of `original`, so that the same users have access."""
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen(socket.SOMAXCONN)
        path.chmod(0o600)
        with contextlib.suppress(FileNotFoundError, PermissionError):
            info = original.stat()
            os.chown(path, -1 if os.getuid() else info.st_uid, info.st_gid)
            path.chmod(stat.S_IMODE(info.st_mode))
        subprocess.run(  # noqa: S603 - a fixed program
            [sys.executable, "-I", "-S", socket_relay.__file__, str(listener.fileno()), upstream],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,
            cwd="/",
            env={},
            timeout=_START_TIMEOUT,
            check=True,
        )
