"""Run a real dockerd in separate network and mount namespaces.

The namespaces isolate its bridges, firewall rules and mounts from the host and from other tests.
Use `run_in_network` to reach published ports.
"""

import asyncio
import base64
import contextlib
import io
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest
from docker import APIClient
from docker.errors import APIError, DockerException

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import freeze
from tests.support.objects import builders
from workers.agent.executors import Dependencies
from workers.agent.executors.docker.controller import DockerController
from workers.agent.executors.docker.executor import DockerExecutor
from workers.agent.executors.docker.files import TaskFiles
from workers.agent.executors.docker.ownership import read_owner

IMAGE = "127.0.0.1:1/busybox"  # an unreachable registry, so nothing is pulled
BUSYBOX = Path("/bin/busybox")
_TOOLS = ("dockerd", "containerd", "unshare", "nsenter")


def skip_reason() -> str:
    """Return why Docker Engine cannot run on this host, or an empty string if it can."""
    if os.getuid() != 0:
        return "Docker Engine requires root"
    missing = [tool for tool in _TOOLS if shutil.which(tool) is None]
    if missing:
        return f"not installed: {', '.join(missing)}"
    return "" if BUSYBOX.exists() else "not installed: busybox-static"


def _create_namespaces() -> subprocess.Popen[bytes]:
    """Start an idle process that keeps new network, UTS and mount namespaces alive."""
    script = "echo here; exec sleep infinity"
    command = ["unshare", "--net", "--uts", "--mount", "--propagation=slave", "sh", "-c", script]
    holder = subprocess.Popen(command, stdout=subprocess.PIPE)
    with holder.stdout as stdout:  # type: ignore[union-attr]
        assert b"here\n" == stdout.readline()
    return holder


class Dockerd:
    """A Docker daemon. With `live_restore`, its containers survive a daemon restart."""

    def __init__(self, root: Path, *options: str, live_restore: bool = True) -> None:
        self.root = root
        self.options = [*options, *(["--live-restore"] if live_restore else [])]
        self.socket = root / "docker.sock"
        self.address = f"unix://{self.socket}"
        self._holder = _create_namespaces()
        self._containerd: subprocess.Popen[bytes] | None = None
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the daemon and wait until it responds."""
        if self._containerd is None:
            self.run_in_network("ip", "link", "set", "lo", "up")
            self._start_containerd()
        self._process = self._spawn("dockerd", *self._flags())
        if not _poll_until(self._is_ready, seconds=40):
            raise AssertionError((self.root / "dockerd.log").read_text()[-4000:])

    def kill(self) -> None:
        """Kill the daemon with SIGKILL."""
        self._signal(signal.SIGKILL)

    def stop(self) -> None:
        """Stop the daemon gracefully."""
        self._signal(signal.SIGTERM)

    @contextlib.contextmanager
    def hung(self) -> Iterator[None]:
        """Suspend the daemon for the duration of the block."""
        assert self._process is not None
        freeze(self._process.pid)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        """Remove all containers and stop all processes."""
        try:
            if self._process is not None:
                with contextlib.closing(self.client()) as client:
                    for container in client.containers(all=True):
                        _remove(client, container["Id"])
                self.stop()
        finally:
            for process in (self._process, self._containerd, self._holder):
                if process is not None:
                    process.kill()
                    process.wait()
            for pid in self._leftover_pids():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def client(self) -> APIClient:
        return APIClient(base_url=self.address, version="auto", timeout=30)

    def run_in_network(self, *command: str, seconds: float = 10) -> str:
        """Run a command in the daemon's network namespace and return its output."""
        result = subprocess.run(
            self.nsenter_command(*command),
            capture_output=True,
            text=True,
            timeout=seconds,
            check=True,
        )
        return result.stdout

    def start_in_network(self, *command: str) -> subprocess.Popen[str]:
        """Start a process in the daemon's network namespace. The caller must stop it."""
        return subprocess.Popen(self.nsenter_command(*command), stdout=subprocess.PIPE, text=True)

    def _start_containerd(self) -> None:
        """Run containerd separately, as distributions do, so that it outlives dockerd."""
        config = self.root / "containerd.toml"
        config.write_text('version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n')
        self._containerd = self._spawn(
            "containerd",
            f"--config={config}",
            f"--root={self.root / 'containerd'}",
            f"--state={self.root / 'state'}",
            f"--address={self.root / 'containerd.sock'}",
        )

    def _spawn(self, *command: str) -> subprocess.Popen[bytes]:
        with (self.root / "dockerd.log").open("ab") as log:
            return subprocess.Popen(self.nsenter_command(*command), stdout=log, stderr=log)

    def nsenter_command(self, *command: str) -> list[str]:
        return ["nsenter", "-t", str(self._holder.pid), "-n", "-u", "-m", *command]

    def _flags(self) -> list[str]:
        return [
            f"--data-root={self.root / 'data'}",
            f"--exec-root={self.root / 'exec'}",
            f"--containerd={self.root / 'containerd.sock'}",
            f"--host={self.address}",
            f"--pidfile={self.root / 'dockerd.pid'}",
            "--label=rack=r1",
            *self.options,
        ]

    def _is_ready(self) -> bool:
        if self._process is not None and self._process.poll() is not None:
            return False
        with socket.socket(socket.AF_UNIX) as sock:
            if sock.connect_ex(str(self.socket)):
                return False
        try:
            with contextlib.closing(self.client()) as client:
                return bool(client.ping())
        except (DockerException, OSError):
            return False

    def _signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        self._process.send_signal(number)
        self._process.wait(timeout=30)
        self._process = None

    def _leftover_pids(self) -> list[int]:
        """Return processes whose command line contains the root path, such as container shims."""
        root = os.fsencode(self.root)
        pids = []
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit() and int(entry.name) != os.getpid():
                with contextlib.suppress(OSError):
                    if root in (entry / "cmdline").read_bytes():
                        pids.append(int(entry.name))
        return pids


def _remove(client: APIClient, container: str) -> None:
    """Remove a container, unless it is already removed or being removed."""
    try:
        client.remove_container(container, force=True, v=True)
    except APIError as error:
        if error.status_code not in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            raise


@contextlib.contextmanager
def docker_daemon(*options: str, live_restore: bool = True) -> Iterator[Dockerd]:
    """Run a daemon with the busybox image. Skip the test if it cannot run."""
    if reason := skip_reason():
        pytest.skip(reason)
    root = Path(tempfile.mkdtemp(prefix="swdk"))
    daemon = Dockerd(root, *options, live_restore=live_restore)
    try:
        daemon.start()
        with contextlib.closing(daemon.client()) as client:
            client.import_image_from_data(busybox_tar(), repository="busybox", tag="latest")
            client.tag("busybox:latest", IMAGE, "latest")
        yield daemon
    finally:
        daemon.close()
        shutil.rmtree(root, ignore_errors=True)


@contextlib.contextmanager
def registry(daemon: Dockerd, port: int, *args: str) -> Iterator[str]:
    """Run a registry and yield the reference of its image."""
    script = str(Path(__file__).with_name("docker_registry.py"))
    process = daemon.start_in_network(sys.executable, script, str(port), *args)
    assert process.stdout is not None
    try:
        assert "listening\n" == process.stdout.readline()
        yield f"127.0.0.1:{port}/app:v1"
    finally:
        process.kill()
        process.wait()
        process.stdout.close()


def busybox_tar() -> bytes:
    """Build a root filesystem archive with busybox and a symlink for each applet."""
    names = subprocess.run(
        [BUSYBOX, "--list"], capture_output=True, text=True, check=True
    ).stdout.split()
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        tar.add(BUSYBOX, "bin/busybox")
        for name in names:
            if name != "busybox":
                link = tarfile.TarInfo(f"bin/{name}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                tar.addfile(link)
        _add_file(tar, "etc/passwd", b"root:x:0:0::/:/bin/sh\nweb:x:1234:1235::/:/bin/sh\n")
        _add_file(tar, "etc/group", b"root:x:0:\nweb:x:1235:\nlogs:x:1240:\n")
        for name in ("tmp", "data"):
            directory = tarfile.TarInfo(name)
            directory.type, directory.mode = tarfile.DIRTYPE, 0o1777
            tar.addfile(directory)
    return data.getvalue()


def _add_file(tar: tarfile.TarFile, name: str, content: bytes) -> None:
    info = tarfile.TarInfo(name)
    info.size, info.mode = len(content), 0o644
    tar.addfile(info, io.BytesIO(content))


class DockerEngine:
    """A Docker executor connected to a real daemon, with helpers to run tasks."""

    def __init__(self, daemon: Dockerd, state_dir: StateDir, executor: DockerExecutor) -> None:
        self.daemon = daemon
        self.state_dir = state_dir
        self.executor = executor

    def controller(
        self, task: api.Task, dependencies: Dependencies | None = None
    ) -> DockerController:
        directory = self.state_dir.tasks / task.id
        return self.executor.controller(task, dependencies or Dependencies(), directory)

    async def prepare_task(self, *command: str, **fields: Any) -> DockerController:
        dependencies = fields.pop("dependencies", None)
        controller = self.controller(container_task(*command, **fields), dependencies)
        await controller.prepare()
        return controller

    async def start_task(self, *command: str, **fields: Any) -> DockerController:
        controller = await self.prepare_task(*command, **fields)
        await controller.start()
        return controller

    async def run_task(self, *command: str, **fields: Any) -> str:
        """Run a command that must succeed and return its output."""
        controller = await self.start_task(*command, **fields)
        await controller.wait()
        return await read_output(controller)

    async def inspect(self, controller: DockerController) -> dict[str, Any]:
        """Return the `docker inspect` data of the task's container."""

        def inspect_container() -> dict[str, Any]:
            with contextlib.closing(self.daemon.client()) as client:
                return dict(client.inspect_container(controller._name))

        return await asyncio.to_thread(inspect_container)


async def read_output(
    controller: DockerController, options: api.LogSubscriptionOptions | None = None
) -> str:
    lines = [m.data async for m in controller.logs(options or api.LogSubscriptionOptions())]
    return b"".join(lines).decode()


def container_task(
    *command: str, service: str = "web", spec: Any = None, task: Any = None, **fields: Any
) -> api.Task:
    """Build a task that runs a command. Extra keywords set container spec fields.

    The stop grace period is one second because a shell ignores SIGTERM as PID 1. Networking is
    disabled by default, which halves the startup time. Pass `task={"networks": []}` to use Docker's
    default network.
    """
    task = {"networks": [network("none", "null")], **(task or {})}
    fields.setdefault("stop_grace_period", {"seconds": 1})
    fields.setdefault("image", IMAGE)
    container = builders.container(command=command, **fields)
    owner = builders.service(
        name=service, task_spec=api.TaskSpec(container=container, **(spec or {}))
    )
    return builders.task(service=owner, slot=1, node_id="n1", **task)


def secret_file(secret: api.Secret, name: str = "", **target: Any) -> api.SecretReference:
    file = api.FileTarget(name=name or secret.spec.annotations.name, **{"mode": 0o444, **target})
    object_name = secret.spec.annotations.name
    return api.SecretReference(secret_id=secret.id, secret_name=object_name, file=file)


def config_file(config: api.Config, name: str = "", **target: Any) -> api.ConfigReference:
    file = api.FileTarget(name=name or config.spec.annotations.name, **{"mode": 0o444, **target})
    object_name = config.spec.annotations.name
    return api.ConfigReference(config_id=config.id, config_name=object_name, file=file)


def make_dependencies(
    secrets: Sequence[api.Secret] = (), configs: Sequence[api.Config] = ()
) -> Dependencies:
    return Dependencies(
        {secret.id: secret for secret in secrets}, {config.id: config for config in configs}
    )


@contextlib.contextmanager
def state_directory() -> Iterator[StateDir]:
    root = Path(tempfile.mkdtemp(prefix="swd"))
    state_dir = StateDir(root)
    state_dir.make()
    try:
        yield state_dir
    finally:
        remove_task_files(state_dir)
        shutil.rmtree(root, ignore_errors=True)


def remove_task_files(state_dir: StateDir) -> None:
    """Remove the tmpfs files of any remaining tasks."""
    files = TaskFiles(read_owner(state_dir))
    for task_id in files.task_ids():
        files.remove(task_id)


@contextlib.asynccontextmanager
async def docker_engine(
    daemon: Dockerd,
    state_dir: StateDir,
    *,
    adopt: Sequence[str] | None = None,
    address: str = "",
) -> AsyncIterator[DockerEngine]:
    """Yield a connected executor. Its containers keep running afterwards, as on agent exit."""
    executor = DockerExecutor(address or daemon.address, state_dir, SystemClock(), random.Random())
    run_task = asyncio.create_task(executor.run())
    if adopt is not None:
        executor.adopt(adopt)
    try:
        await executor.describe(api.NodeDescription())
        yield DockerEngine(daemon, state_dir, executor)
    finally:
        run_task.cancel()
        await asyncio.wait([run_task])


@contextlib.asynccontextmanager
async def tcp_proxy(daemon: Dockerd) -> AsyncIterator[int]:
    """Forward a loopback TCP port to the daemon's socket and yield the port."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while chunk := await reader.read(65536):
                writer.write(chunk)
                await writer.drain()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            inner_reader, inner_writer = await asyncio.open_unix_connection(str(daemon.socket))
            await asyncio.gather(copy(reader, inner_writer), copy(inner_reader, writer))

    server = await asyncio.start_server(forward, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


def network(name: str, driver: str, *, predefined: bool = True) -> api.NetworkAttachment:
    labels = {"com.docker.swarm.predefined": "true"} if predefined else {}
    message = builders.network(name, labels=labels)
    message.driver_state.name = driver
    return api.NetworkAttachment(network=message)


def _poll_until(condition: Any, seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if condition():
            return True
        time.sleep(0.1)
    return False


def registry_auth(**fields: str) -> str:
    """Encode registry credentials for a spec's pull options."""
    return base64.urlsafe_b64encode(json.dumps(fields).encode()).decode()
