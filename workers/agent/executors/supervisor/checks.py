"""Run health checks through the `check_runner` process, which starts on first use."""

import asyncio
import contextlib
import json
from dataclasses import replace
from typing import Any, Final

from swarmd.common.concurrency import OwnedTasks, first_of
from swarmd.common.logs import get_logger
from swarmd.launcher import python_command
from swarmd.rules.runtime.host_tasks import DEFAULT_PATH
from swarmd.system.processes import starvation
from swarmd.system.processes.shortages import is_shortage
from swarmd.system.processes.task_marks import INSTANCE_VARIABLE, TASK_VARIABLE
from swarmd.system.sandbox.mount_plan import enclosing
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.health import HealthCheck, Result
from workers.agent.executors.supervisor import command, lookup, main_process, private_supervisord
from workers.agent.executors.supervisor.leftovers import instance_id
from workers.agent.executors.supervisor.messages import ProgramSettings, ProgramStatus
from workers.agent.executors.supervisor.plugin.child import Child

log = get_logger(__name__)
_RESPONSE_SECONDS: Final = 3.0


def in_task(
    task: ProgramSettings, status: ProgramStatus, *, supervisord: str, has_mounts: bool
) -> Child:
    """Describe another process in a running task's context. Blocks.

    `supervisord` is the server URL of the task's supervisord.
    """
    pid = main_process.if_trusted(status.pid, status)
    rule = enclosing(task.path_rules, f"{task.directory}/")
    if rule is None or rule.target == "/":  # Otherwise the host may not have the directory.
        task = replace(task, directory=lookup.working_directory(task.directory, pid))
    return Child(
        settings=task,
        marks={TASK_VARIABLE: task.id, INSTANCE_VARIABLE: instance_id(supervisord)},
        join_files=status.cgroups,
        sees_mounts_of=pid if has_mounts or task.path_rules else 0,
    )


def build_child(check: HealthCheck, context: Child) -> Child:
    """Describe a process that runs the check. Raise RejectedError if its command is not found."""
    task, file = context.settings, check.argv[0]
    search_path = task.environment.get("PATH", DEFAULT_PATH)
    if "/" not in file:
        file = command.find(check.argv, search_path, "/", rules=task.path_rules)
    return replace(context, settings=replace(task, file=file, argv=list(check.argv)))


class Checks:
    """The client for the check runner, shared by all tasks of an executor."""

    def __init__(self) -> None:
        self._runner: _Runner | None = None
        self._tasks = OwnedTasks()
        self._start_lock = asyncio.Lock()

    async def run(self, check: HealthCheck, child: Child) -> Result:
        """Run a check once. Its process group is killed on timeout or cancellation.

        Raise TemporaryError if the runner exits, hangs or cannot fork, which is not a failed check.
        """
        return _parse_result(check, await self._request(child, check.timeout))

    async def run_command(self, child: Child, seconds: float) -> tuple[str, str]:
        """Run another command like a check. Return how it failed, if it did, and its output."""
        response = await self._request(child, seconds)
        if response.get("is_late"):
            return f"timed out after {seconds:g}s", response.get("said", "")
        if exec_error := response["why_not"]:
            return f"failed: {exec_error}", ""
        code = response["code"]
        failure = f"exited with {code}" if code > 0 else f"was killed by signal {-code}"
        return failure if code else "", response["said"]

    async def close(self) -> None:
        """Stop the runner and any running checks."""
        if self._runner is not None:
            self._runner.requests.close()
            await self._tasks.join(_RESPONSE_SECONDS)
            self._runner.kill()

    async def _request(self, child: Child, seconds: float) -> dict[str, Any]:
        async with self._start_lock:
            if self._runner is None or self._runner.has_ended:
                self._runner = _Runner(await _start_runner(), self._tasks)
        return await self._runner.request(child, seconds)


class _Runner:
    """One process of `check_runner`, and the requests that it has yet to answer."""

    def __init__(self, process: asyncio.subprocess.Process, tasks: OwnedTasks) -> None:
        assert process.stdin is not None
        self._process = process
        self._number = 0
        self._pending: dict[int, asyncio.Future[dict[str, Any] | None]] = {}
        self.requests = process.stdin
        self.has_ended = False
        self._reader = tasks.start(self._read_responses())

    async def request(self, child: Child, seconds: float) -> dict[str, Any]:
        """Return the response. The runner enforces the timeout, and is killed if it does not."""
        self._number = number = self._number + 1
        self._pending[number] = asyncio.get_running_loop().create_future()
        self._send(number=number, timeout=seconds, child=child.to_dict())
        try:
            response = await first_of(self._pending[number], self._expire_after(seconds))
        except TimeoutError:
            log.error("killing the unresponsive health check runner")  # noqa: TRY400
            self.kill()
            raise TemporaryError("the health check runner did not respond") from None
        except asyncio.CancelledError:
            self._send(number=number)
            raise
        finally:
            del self._pending[number]
        if response is None:
            raise TemporaryError("the health check runner exited")
        return response

    def kill(self) -> None:
        """End the runner and its requests, without waiting for a process that may be stuck."""
        self.has_ended = True
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()
        for future in self._pending.values():
            if not future.done():
                future.set_result(None)

    async def _expire_after(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        await starvation.expire(self._process.pid, _RESPONSE_SECONDS)

    def _send(self, **request: Any) -> None:
        with contextlib.suppress(ConnectionError):  # The response reader reports the runner's exit.
            self.requests.write(json.dumps(request).encode() + b"\n")

    async def _read_responses(self) -> None:
        assert self._process.stdout is not None
        while (line := await self._process.stdout.readline()).endswith(b"\n"):
            response = json.loads(line)
            future = self._pending.get(response["number"])
            if future and not future.done():
                future.set_result(response)
        await self._process.wait()
        self.kill()


async def _start_runner() -> asyncio.subprocess.Process:
    try:
        return await asyncio.create_subprocess_exec(
            *python_command("workers.agent.executors.supervisor.check_runner"),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,
            cwd="/",
            env=private_supervisord.environment(),
        )
    except OSError as error:
        raise TemporaryError(f"cannot run health checks: {error.strerror}") from error


def _parse_result(check: HealthCheck, response: dict[str, Any]) -> Result:
    if response.get("is_late"):
        return Result(passed=False, output=f"timed out after {check.timeout:g}s")
    if exec_error := response["why_not"]:
        if is_shortage(OSError(response.get("errno"), exec_error)):
            raise TemporaryError(f"the check {exec_error}")
        return Result(passed=False, output=exec_error)
    return Result(passed=response["code"] == 0, output=response["said"])
