"""A user who changes the schedule, name and dependencies of a job, as its servers lose power."""

import asyncio
from collections.abc import Collection, Sequence
from functools import partial
from random import Random
from typing import Final

from swarmd import api
from swarmd.rules import labels
from swarmd.rules.lifecycle import switching
from workers.simulation import timing
from workers.simulation.host import Host
from workers.simulation.timetable import SCHEDULES
from workers.simulation.user import User

_POLICIES: Final = (
    api.RestartPolicy(condition=api.RestartPolicy.NONE),
    api.RestartPolicy(condition=api.RestartPolicy.ON_FAILURE, max_attempts=1),
    api.RestartPolicy(condition=api.RestartPolicy.ON_FAILURE),
)
_STEPS: Final = ("schedule", "unschedule", "pause", "depend", "run", "amend", "undo", "rename")


def new_job(rng: Random, name: str, others: Sequence[str]) -> api.ServiceSpec:
    """Return a job that may have a schedule, and may depend on one of `others`."""
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = 1
    spec.task.container.image, spec.task.container.command[:] = "host", ["bill"]
    spec.task.container.args.append(str(rng.randrange(1000)))
    spec.task.restart.CopyFrom(rng.choice(_POLICIES))
    timing.choose(rng, spec, others)
    return spec


async def operate(user: User, hosts: Collection[Host], rng: Random) -> None:
    """Create a job, and change it several times."""
    other, spec = await user.choose_service(), new_job(rng, f"job{rng.randrange(1 << 20)}", [])
    job = await user.create(spec)
    for _ in range(rng.randint(3, 10)):
        if job is None:
            return
        await asyncio.sleep(rng.uniform(0, 8))
        for host in list(hosts):
            if any(item.task.service_id == job.id for item in host.engine.alive):
                await _interrupt(host, rng)
        match step := rng.choice(_STEPS):
            case "undo":
                await user.roll_back(job)
            case "rename":  # The API cannot do that, so `deploy --prune` replaces the job.
                await user.remove(job)
                spec.annotations.name += "x"
                job = await user.create(spec)
            case "amend":
                await user.edit(job.id, user.amend)
            case _:
                await user.edit(job.id, partial(_change, rng, step, other))


def _change(rng: Random, step: str, other: api.Service | None, spec: api.ServiceSpec) -> None:
    job_labels = spec.annotations.labels
    if step == "schedule":
        job_labels[labels.CRON] = rng.choice(list(SCHEDULES))
    elif step == "unschedule":
        for name in [name for name in job_labels if name.startswith(labels.CRON)]:
            del job_labels[name]
    elif step == "pause":
        job_labels[labels.CRON_PAUSED] = rng.choice(("true", "true", "false"))
    elif step == "run":
        spec.CopyFrom(switching.forced(spec))
    elif other and not job_labels.pop(labels.DEPENDS_ON, ""):
        job_labels[labels.DEPENDS_ON] = f"{other.spec.annotations.name}=started"


async def _interrupt(host: Host, rng: Random) -> None:
    if rng.randrange(2):
        await host.shut_down()
    host.lose_power()
    await asyncio.sleep(rng.choice((1, 1, 20)))
    host.start()
