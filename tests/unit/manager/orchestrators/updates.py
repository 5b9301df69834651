"""Builders and steps for rolling updates."""

from swarmd import api
from swarmd.api import times
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import State

Action = api.UpdateConfig.FailureAction
Order = api.UpdateConfig.UpdateOrder


def config(parallelism=1, delay=0.0, monitor=0.0, **fields):
    return api.UpdateConfig(
        parallelism=parallelism,
        delay=times.duration(delay),
        monitor=times.duration(monitor),
        **fields,
    )


def image(name):
    def edit(spec):
        spec.task.container.image = name

    return edit


def images(tasks):
    return sorted(task.spec.container.image for task in tasks)


def service(replicas=4, update=None, rollback=None, **fields):
    result = builders.service(replicas=replicas, **fields)
    result.spec.update.CopyFrom(update or config())
    if rollback is not None:
        result.spec.rollback.CopyFrom(rollback)
    return result


def fails(name):
    return lambda task: State.FAILED if task.spec.container.image == name else State.RUNNING


async def begin(cluster, web):
    await cluster.create(web)
    await cluster.start_leader()
