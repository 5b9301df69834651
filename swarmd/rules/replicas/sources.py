"""Collect the facts of services from a node's own tasks, for readers that have no store."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from swarmd import api
from swarmd.api import tasks, times
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.replicas.releases import release_of
from swarmd.rules.replicas.slots import Facts


def of_node(assigned: Iterable[api.Task], now: float) -> Iterator[Facts]:
    """Yield the facts of each service that a node can infer from its own tasks."""
    for own in by_service(assigned).values():
        newest = max(own, key=lambda task: (task.job_iteration.index, tasks.created(task)))
        service = api.Service(
            id=newest.service_id, spec=release_of(newest), spec_version=newest.spec_version
        )
        if tasks.belongs_to_job(newest):
            service.spec.replicated_job.SetInParent()
            service.job_status.job_iteration.CopyFrom(newest.job_iteration)
            service.update_status.state = (
                api.UpdateStatus.UPDATING
            )  # its tasks show if it has ended
            service.job_status.last_execution.CopyFrom(
                newest.meta.created_at if tasks.is_assigned(newest) else times.timestamp(now)
            )
        wait = dependencies.describe_unmet(dependencies.read(service.spec))
        yield Facts(service, own, now=now, wait=wait, is_local=True)


def by_service(all_tasks: Iterable[api.Task]) -> defaultdict[str, list[api.Task]]:
    grouped = defaultdict(list)
    for task in filter(tasks.belongs_to_service, all_tasks):
        grouped[task.service_id].append(task)
    return grouped
