"""Which tasks of a replica may not use its data and state directories at the same time.

A server such as PostgreSQL protects its data with a file that contains its PID. That cannot detect
a server in another PID namespace, so the node keeps two tasks apart if either one is sandboxed.
"""

from swarmd import api
from swarmd.api.lifecycle import one_off
from swarmd.api.settings import options
from swarmd.api.settings.options import ServiceOptions


def has_data(values: ServiceOptions) -> bool:
    return values.data_directory or bool(values.state_directory)


def is_exclusive(values: ServiceOptions) -> bool:
    """Return whether a task with these options must be the only one of its replica on a node."""
    return values.sandbox and has_data(values) and not values.shared_data


def conflict(task: api.Task, other: api.Task) -> bool:
    """Return whether two tasks with the same service name, slot and node exclude each other."""
    if one_off.is_one_off(task) or one_off.is_one_off(other):
        return False
    both = options.of_task(task), options.of_task(other)
    return all(map(has_data, both)) and any(map(is_exclusive, both))
