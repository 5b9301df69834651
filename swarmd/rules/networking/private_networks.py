"""Which tasks have their own network namespace, and which networks they need for it."""

from swarmd import api
from swarmd.api import images
from swarmd.rules.settings import options


def is_private(task: api.Task) -> bool:
    """Return whether the task is a host process with its own network namespace."""
    return images.is_host(task.spec.container.image) and options.of_task(task).private_network


def shares_host_network(task: api.Task) -> bool:
    """Return whether the task is a host process that uses the host's interfaces and ports."""
    return images.is_host(task.spec.container.image) and not options.of_task(task).private_network


def uses_ingress(spec: api.ServiceSpec) -> bool:
    """Return whether a private network includes ingress, even without an ingress port.

    Ports in host mode arrive through it. It also gives a task without networks a route to the
    outside, because it exists on every node and does not connect tasks to each other.
    """
    is_process = images.is_host(spec.task.container.image)
    has_use = bool(spec.endpoint.ports) or not (spec.task.networks or spec.networks)
    return is_process and has_use and options.of_service(spec).private_network
