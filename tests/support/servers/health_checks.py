"""Run the health command of a task that has no task manager."""

from contextlib import aclosing

from swarmd.common.concurrency import first_of
from workers.agent.executors import Monitored
from workers.agent.executors.health import Health, HealthState


async def next_verdict(controller: Monitored, state: HealthState = HealthState.STARTING) -> str:
    """Wait for a verdict other than `state`. Return its error, or "healthy"."""

    async def wait() -> str:
        async with aclosing(await controller.watch_health(Health(state))) as updates:
            while (current := await anext(updates)).state in (state, HealthState.STARTING):
                pass
        return "healthy" if current.state is HealthState.HEALTHY else current.error

    return await first_of(controller.wait(), wait())


async def wait_unhealthy(controller: Monitored) -> str:
    """Return the error of a healthy task once it is unhealthy."""
    return await next_verdict(controller, HealthState.HEALTHY)
