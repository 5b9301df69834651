"""Run the host process executor against a real, private supervisord."""

import asyncio
import contextlib
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.objects import builders
from tests.support.objects.log_lines import single_lines
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import ExitError
from workers.agent.executors.supervisor.controller import SupervisorController
from workers.agent.executors.supervisor.executor import SupervisorExecutor
from workers.agent.executors.supervisor.rpc import SupervisorClient


class HostEngine:
    """A host process executor, with helpers to run tasks."""

    def __init__(self, state_dir: StateDir, executor: SupervisorExecutor) -> None:
        self.state_dir = state_dir
        self.executor = executor

    def controller(self, task: api.Task) -> SupervisorController:
        return self.executor.controller(task, Dependencies(), self.state_dir.tasks / task.id)

    async def prepare_task(self, *command: str, **fields: Any) -> SupervisorController:
        controller = self.controller(host_task(*command, **fields))
        await controller.prepare()
        return controller

    async def start_task(self, *command: str, **fields: Any) -> SupervisorController:
        controller = await self.prepare_task(*command, **fields)
        await controller.start()
        return controller

    async def run_task(self, *command: str, **fields: Any) -> str:
        """Run a command that must succeed and return its stdout."""
        controller = await self.start_task(*command, **fields)
        await controller.wait()
        options = api.LogSubscriptionOptions(streams=[api.LogStream.LOG_STREAM_STDOUT])
        lines = [message.data async for message in controller.logs(options)]
        return b"".join(lines).decode()

    @contextlib.asynccontextmanager
    async def client(self) -> AsyncIterator[SupervisorClient]:
        client = SupervisorClient(self.url)
        try:
            yield client
        finally:
            client.close()

    @property
    def url(self) -> str:
        return f"unix://{self.state_dir.own_supervisord_socket}"

    @property
    def pid(self) -> int:
        """The PID of supervisord."""
        return int((self.state_dir.supervisor / "supervisord.pid").read_text())


def host_task(*command: str, service: str = "web", spec: Any = None, **fields: Any) -> api.Task:
    """Build a host process task. Extra keywords set container spec fields."""
    container = builders.container(command=command, **fields)
    owner = builders.service(
        name=service, task_spec=api.TaskSpec(container=container, **(spec or {}))
    )
    return builders.task(service=owner, slot=1, node_id="n1")


async def wait_exit_error(controller: SupervisorController) -> ExitError:
    """Wait for a task to fail and return its error."""
    with pytest.raises(ExitError) as caught:
        await controller.wait()
    return caught.value


async def task_pid(controller: SupervisorController) -> int:
    return (await controller.container_status()).pid


async def first_line(controller: SupervisorController) -> bytes:
    """Return the first line of a task's output."""
    blocks = controller.logs(api.LogSubscriptionOptions(follow=True))
    async with contextlib.aclosing(single_lines(blocks)) as log:
        async for message in log:
            return message.data
    raise AssertionError("the task produced no output")


@contextlib.contextmanager
def state_directory() -> Iterator[StateDir]:
    """Yield a state directory with a short path, and stop its supervisord on exit."""
    root = Path(tempfile.mkdtemp(prefix="swd"))
    state_dir = StateDir(root)
    state_dir.make()
    try:
        yield state_dir
    finally:
        stop_supervisord(state_dir.supervisor)
        shutil.rmtree(root, ignore_errors=True)


@contextlib.asynccontextmanager
async def host_engine(
    state_dir: StateDir, address: str = "supervisor://"
) -> AsyncIterator[HostEngine]:
    """Yield a connected executor. Its supervisord keeps running afterwards, as on agent exit."""
    executor = SupervisorExecutor(address, state_dir, SystemClock(), random.Random())
    run_task = asyncio.create_task(executor.run())
    try:
        await executor.describe(api.NodeDescription())
        yield HostEngine(state_dir, executor)
    finally:
        run_task.cancel()
        await asyncio.wait([run_task])


def stop_supervisord(directory: Path) -> None:
    """Stop the supervisord that uses this directory and wait for it to exit."""
    if not (pid := _find_supervisord(directory)):
        return
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    if not poll_until(lambda: not is_alive(pid), seconds=10):
        os.kill(pid, signal.SIGKILL)


def _find_supervisord(directory: Path) -> int:
    try:
        return int((directory / "supervisord.pid").read_text())
    except (FileNotFoundError, ValueError):  # the file is also missing during a reload
        config = str(directory / "supervisord.conf")
        processes = psutil.process_iter(["cmdline"], ad_value=())
        return next((item.pid for item in processes if config in item.info["cmdline"]), 0)


def supervisorctl(directory: Path, *args: str) -> str:
    command = [sys.executable, "-m", "supervisor.supervisorctl", "-c"]
    config = str(directory / "supervisord.conf")
    result = subprocess.run(
        [*command, config, *args], capture_output=True, text=True, check=False, timeout=20
    )
    return result.stdout


def poll_until(condition: Callable[[], bool], seconds: float = 30.0) -> bool:
    """Poll a condition and return whether it became true before the timeout."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if condition():
            return True
        time.sleep(0.01)
    return condition()


async def eventually(condition: Callable[[], bool], seconds: float = 30.0) -> bool:
    """Run `poll_until` without blocking the event loop."""
    return await asyncio.to_thread(poll_until, condition, seconds)
