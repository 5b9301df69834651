"""Derive what a replica owns from its spec: its data and its exclusive resources.

Options declare their traits in the option table. This module adds those of Docker's own settings.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import volumes
from swarmd.rules.runtime.host_tasks import taken_ports
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import NodeLoss
from swarmd.rules.settings.option_types import Trait as Trait  # noqa: PLC0414 - re-exported

OWN_DIRECTORY: Final = Trait.DATA_DIRECTORY | Trait.STATE_DIRECTORY
DATA: Final = OWN_DIRECTORY | Trait.WRITABLE_PATH | Trait.WRITABLE_MOUNT
_LOCAL_PATHS: Final = Trait.STATE_DIRECTORY | Trait.WRITABLE_PATH


@dataclass(frozen=True, slots=True)
class Traits:
    """The traits of one task."""

    flags: Trait
    local_data: tuple[str, ...] = ()
    """The volumes and paths that another host would lack. A data directory is pinned instead."""

    def has(self, flags: Trait) -> bool:
        """Return whether the task has any of these traits."""
        return bool(self.flags & flags)

    def plus(self, flags: Trait) -> "Traits":
        return replace(self, flags=self.flags | flags)

    @property
    def must_finish(self) -> bool:
        """Whether the task is a job, or has data that a second run could damage."""
        return self.has(Trait.JOB) or (self.has(DATA) and not self.has(Trait.SHARES_DATA))

    @property
    def locks_data(self) -> bool:
        """Whether the node keeps the replica's other tasks out of its directories."""
        return self.has(OWN_DIRECTORY) and not self.has(Trait.SHARES_DATA)


def of_task(task: api.Task) -> Traits:
    flags = of_options(options.of_task(task)).flags
    for trait in _of_settings(task):
        flags |= trait
    return Traits(flags, tuple(local_data(task)))


def of_spec(spec: api.ServiceSpec) -> Traits:
    """Return the traits of the service's next task."""
    task = task_of(spec)
    result = of_task(task)
    fills_node = result.local_data and 0 < limit_per_node(task) <= spec.replicated.replicas
    return result.plus(Trait.FILLS_NODE) if fills_node else result


def of_options(values: options.ServiceOptions) -> Traits:
    flags = Trait.AT_MOST_ONE if values.node_loss is NodeLoss.AT_MOST_ONE else Trait.NONE
    for option in values.used:
        flags |= option.traits or Trait.NONE
    return Traits(flags)


def local_data(task: api.Task) -> list[str]:
    """Return only `Traits.local_data`, which placement reads for every task."""
    names, values = volumes.local_data(task.spec), options.of_task(task)
    for option in values.used:
        if option.traits and option.traits in _LOCAL_PATHS and tasks.is_host_process(task):
            paths = (path.removeprefix("-") for path in getattr(values, option.name))
            names += [path for path in paths if path not in names and not path.endswith(".sock")]
    return names


def task_of(spec: api.ServiceSpec) -> api.Task:
    """Return a task with the settings that determine its traits."""
    endpoint = api.Endpoint(spec=spec.endpoint, ports=spec.endpoint.ports)
    task = api.Task(spec=spec.task, service_annotations=spec.annotations, endpoint=endpoint)
    if services.is_job(api.Service(spec=spec)):
        task.job_iteration.SetInParent()
    return task


def serves_clients(task: api.Task) -> bool:
    """Return whether the task is known to accept connections, which fail while it is down."""
    values = options.of_task(task)
    return bool(
        task.endpoint.spec.ports or values.socket or values.health_http or values.health_tcp
    )


def limit_per_node(task: api.Task) -> int:
    """Return how many replicas with the task's spec fit on one node, or 0 for any number."""
    return 1 if any(taken_ports(task)) else task.spec.placement.max_replicas


def _of_settings(task: api.Task) -> Iterator[Trait]:
    spec, mounts = task.spec, task.spec.container.mounts
    host_ports = [port for port in task.endpoint.ports if port.publish_mode == port.HOST]
    conditions = {
        Trait.WRITABLE_MOUNT: any(item.type != item.TMPFS and not item.readonly for item in mounts),
        Trait.NAMED_VOLUME: any(item.type == item.VOLUME and item.source for item in mounts),
        Trait.OWN_PORT: not tasks.is_host_process(task),
        Trait.HOST_PORT: host_ports,
        Trait.FIXED_HOST_PORT: any(port.published_port for port in host_ports),
        Trait.FIXED_ADDRESS: any(network.addresses for network in spec.networks),
        Trait.RESERVATION: spec.resources.reservations.ByteSize(),
        Trait.ASSIGNED_RESOURCE: task.volumes or task.assigned_generic_resources,
        Trait.JOB: tasks.belongs_to_job(task),
        Trait.EXCLUSIVE_RUN: TaskLabel.EXCLUSIVE.is_set(task),
    }
    return (trait for trait, applies in conditions.items() if applies)
