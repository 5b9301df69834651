"""Runs health checks by way of check_runner, which is started at the first one."""

import asyncio
import contextlib
import json
import sys
from dataclasses import replace
from typing import Any

from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.supervisor import command, lookup, private_supervisord
from workers.agent.executors.supervisor.health import HealthCheck, Result
from workers.agent.executors.supervisor.leftovers import (
    INSTANCE_VARIABLE,
    TASK_VARIABLE,
    instance_id,
)
from workers.agent.executors.supervisor.messages import ProgramSettings, ProgramStatus
from workers.agent.executors.supervisor.plugin.child import Child
from workers.agent.executors.supervisor.program import DEFAULT_PATH


def build_child(
    check: HealthCheck,
    task: ProgramSettings,
    status: ProgramStatus,
    *,
    supervisord: str,
    has_mounts: bool,
) -> Child:
    """A process like the task's own, beside it; raises RejectedError where there is no such file.

    `supervisord` is the server URL of the supervisord that runs the task.
    """
    name, search = check.argv[0], task.environment.get("PATH", DEFAULT_PATH)
    directory = lookup.working_directory(task.directory, status.pid)
    return Child(
        settings=replace(
            task,
            file=name if "/" in name else command.find(check.argv, search, directory),
            directory=directory,
            argv=list(check.argv),
        ),
        marks={TASK_VARIABLE: task.id, INSTANCE_VARIABLE: instance_id(supervisord)},
        join_files=status.cgroups,
        sees_mounts_of=status.pid if has_mounts else 0,
    )


class Checks:
    """The checks of all tasks of one engine."""

    def __init__(self) -> None:
        self._runner: asyncio.subprocess.Process | None = None
        self._listening: asyncio.Task[None] | None = None
        self._starting = asyncio.Lock()
        self._number = 0
        self._waiting: dict[int, asyncio.Future[dict[str, Any]]] = {}

    async def run(self, check: HealthCheck, child: Child) -> Result:
        """Run it once; killed, with its process group, when time is up or nobody waits any more.

        Raises TemporaryError where that says nothing of the task: the runner itself ended.
        """
        requests = await self._requests()
        self._number += 1
        number = self._number
        answer = self._waiting[number] = asyncio.get_running_loop().create_future()
        _send(requests, number=number, timeout=check.timeout, child=child.to_dict())
        try:
            return _result(check, await answer)
        finally:
            del self._waiting[number]
            if answer.cancelled():
                _send(requests, number=number)

    async def close(self) -> None:
        """End the runner, and with it the checks that run."""
        if self._runner is not None and self._listening is not None:
            assert self._runner.stdin is not None
            self._runner.stdin.close()
            await asyncio.wait([self._listening])

    async def _requests(self) -> asyncio.StreamWriter:
        async with self._starting:
            if self._listening is None or self._listening.done():
                self._runner = await _start()
                self._listening = asyncio.create_task(self._listen(self._runner))
        assert self._runner is not None
        assert self._runner.stdin is not None
        return self._runner.stdin

    async def _listen(self, runner: asyncio.subprocess.Process) -> None:
        assert runner.stdout is not None
        while line := await runner.stdout.readline():
            answer = json.loads(line)
            waiting = self._waiting.get(answer["number"])
            if waiting and not waiting.done():
                waiting.set_result(answer)
        await runner.wait()
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(TemporaryError("the program that runs health checks ended"))


async def _start() -> asyncio.subprocess.Process:
    try:
        return await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "workers.agent.executors.supervisor.check_runner"),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,
            cwd="/",
            env=private_supervisord.environment(),
        )
    except OSError as error:
        raise TemporaryError(f"cannot run health checks: {error.strerror}") from error


def _send(requests: asyncio.StreamWriter, **request: Any) -> None:
    with contextlib.suppress(ConnectionError):  # the listener tells that it ended
        requests.write(json.dumps(request).encode() + b"\n")


def _result(check: HealthCheck, answer: dict[str, Any]) -> Result:
    if answer.get("is_late"):
        return Result(passed=False, output=f"no answer in {check.timeout:g} s")
    if why_not := answer["why_not"]:
        return Result(passed=False, output=why_not)
    return Result(passed=answer["code"] == 0, output=answer["said"])
