"""A container that the restart guard cannot check is retried and reported."""

import asyncio
from random import Random

from tests.fakes.clock import FakeClock
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.restart_guard import RestartGuard
from workers.agent.executors.errors import ExecutorError
from workers.common.reconcile import reporting_to


class RefusingEngine(Engine):
    async def call(self, operation):
        raise ExecutorError("refused")


async def test_failure_is_a_problem_until_the_task_is_removed(tmp_path):
    clock, reports = FakeClock(), []
    engine = RefusingEngine(f"unix://{tmp_path}/engine.sock", clock, Random(0))
    guard = RestartGuard(engine, tmp_path / "abandoned", clock)

    async def last_report():
        for _ in range(200):
            clock.advance(seconds=1)
            await asyncio.sleep(0)
        return reports[-1]

    with reporting_to(lambda _, message, source: reports.append(message)):
        running = asyncio.create_task(guard.run())
    guard.add("task")
    assert "failed to stop the containers of ended tasks: refused" == await last_report()
    guard.discard("task")
    assert "" == await last_report()
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
