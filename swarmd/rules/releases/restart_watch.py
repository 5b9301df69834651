"""Decide how long a restart watches its new tasks.

The monitor period tests a new release, so that a rollback can follow. A *routine* restart repeats a
release that works, and only has to see it start.
"""

import re
from typing import Final

from swarmd import api
from swarmd.api import images, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.rules import defaults
from swarmd.rules.lifecycle import health_checks
from swarmd.rules.releases import _builds, artifacts, canaries
from swarmd.rules.replicas._proof import has_worked
from swarmd.rules.replicas.slots import Facts
from swarmd.rules.replicas.state import State
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.settings import options

_UNCHECKED_SECONDS: Final = 1.0
_OWN_CODE_SECONDS: Final = 2.0
_OWN_PATH: Final = re.compile(r"(?<![\w./:])/(?!usr/|s?bin/|dev/)\w")


def is_routine(facts: Facts) -> bool:
    """Return whether a restart that begins now would repeat a release that works."""
    service = facts.service
    if services.is_job(service) or canaries.is_active(service) or _may_differ(service.spec):
        return False
    is_watched = services.update_completed(service)
    if service.HasField("update_status") and not is_watched:
        return False
    period = 0.0 if is_watched else defaults.monitor(service.spec.update)
    replicas = Summary(facts).replicas
    return all(item.state is State.RUNNING for item in replicas) and has_worked(replicas, period)


def seconds(service: api.Service, task: api.Task) -> float:
    """Return how long a new task of a routine restart has to run.

    That is the whole monitor period for as long as the task does less than its predecessor did.
    """
    monitor, values = defaults.monitor(service.spec.update), options.of_task(task)
    if not _has_taken_over(task):
        return monitor
    if artifacts.runs_own_code(service.spec) or _names_own_file(service.spec):
        needed = _OWN_CODE_SECONDS
    elif health_checks.has_check(task) or values.notify:
        needed = 0.0  # It counts as running only once it is healthy.
    else:
        needed = _UNCHECKED_SECONDS
    return min(monitor, max(needed, values.min_uptime or 0.0))


def _may_differ(spec: api.ServiceSpec) -> bool:
    """Return whether a new task can get another image or other variables from the same spec."""
    return _builds.is_movable(spec.task.container.image) or bool(
        options.of_service(spec).node_env_file
    )


def _names_own_file(spec: api.ServiceSpec) -> bool:
    """Return whether a host process's command has a path that is not the system's."""
    container = spec.task.container
    line = " ".join([*container.command, *container.args])
    return images.is_host(container.image) and bool(_OWN_PATH.search(line))


def _has_taken_over(task: api.Task) -> bool:
    status = task.status
    if not tasks.is_serving(task) or status.err or TaskCondition.PORT_PENDING.holds(status):
        return False
    if task.past.listen_seconds and not status.listen_seconds:
        return False
    return set(task.past.served_ports) <= set(status.served_ports)
