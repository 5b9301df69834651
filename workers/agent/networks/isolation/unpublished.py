"""Find the ports on which a host process listens without publishing them."""

import contextlib

from swarmd import api
from swarmd.features.task_usage import UsageReader
from workers.agent.networks.ingress import loopback
from workers.agent.networks.ingress.listeners import list_task_listeners


def find(task: api.Task, *, is_closed: bool) -> dict[str, bool]:
    """Return whether other machines can connect, by the name of each port. Blocks."""
    listeners = list_task_listeners(task) or []
    published = {
        item
        for port in task.endpoint.ports
        for item in loopback.find_listeners(task, port, listeners)
    }
    if not (unpublished := set(listeners) - published):
        return {}
    with contextlib.suppress(OSError):  # The rules match only the sockets of the task's cgroup.
        is_closed = is_closed and not UsageReader().has_left_cgroup(task)
    ports: dict[str, bool] = {}
    for listener in unpublished:
        name = f"{listener.port}/{listener.protocol}".removesuffix("/tcp")
        ports[name] = ports.get(name, False) or not (is_closed or listener.is_loopback)
    return ports
