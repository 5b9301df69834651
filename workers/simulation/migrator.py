"""A Docker user, who runs each migration by removing its job and creating it again."""

import asyncio
from random import Random
from typing import Final

from swarmd import api
from swarmd.rules import labels
from workers.simulation.engine import ONE_SHOT, SLOW_JOB
from workers.simulation.user import User

_PAUSE_SECONDS: Final = (1, 25, 25)


async def release_twice(user: User, rng: Random) -> None:
    """Give a service a migration and two releases, and scale it during the next migration."""
    suffix = rng.randrange(1 << 20)
    job_spec, spec = (
        _spec(f"migrate{suffix}", is_job=True),
        _spec(f"app{suffix}", is_job=not rng.randrange(3)),
    )
    if not rng.randrange(3):  # as in a Compose file
        job_spec.replicated.replicas = 1
        job_spec.task.container.env.append(ONE_SHOT)
        job_spec.task.restart.condition = api.RestartPolicy.ON_FAILURE
    if spec.HasField("replicated_job"):
        spec.annotations.labels[labels.CRON] = "@every 10s"
    job, service = await user.create(job_spec), await user.create(spec)
    if job is None or service is None:
        return

    def release(new: api.ServiceSpec) -> None:
        new.task.container.args.append("next")
        new.annotations.labels[labels.DEPENDS_ON] = f"{job_spec.annotations.name}=completed"

    for _ in range(2):
        await asyncio.sleep(rng.uniform(0, 10))
        await user.edit(service.id, release)
    await asyncio.sleep(rng.choice(_PAUSE_SECONDS))
    await user.remove(job)
    job_spec.task.container.env.append(SLOW_JOB)
    await user.create(job_spec)
    if rng.randrange(2):
        await user.edit(service.id, release)
    await user.edit(service.id, add_replica)


def add_replica(spec: api.ServiceSpec) -> None:
    if spec.HasField("replicated"):
        spec.replicated.replicas += 1


def _spec(name: str, *, is_job: bool) -> api.ServiceSpec:
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.task.container.image, spec.task.container.command[:] = "host", [name]
    spec.replicated.replicas = 2
    if is_job:
        spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = 1
    return spec
