"""Report published ports that cannot reach a task because it listens only on loopback.

Connections are not forwarded there, because such a program may trust all of its clients.
"""

from collections.abc import Sequence

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.rules.networking import listening
from swarmd.rules.networking.private_networks import shares_host_network
from workers.agent.networks.ingress.listeners import ANY_ADDRESS, Listener


def find_listeners(
    task: api.Task, port: api.PortConfig, listeners: Sequence[Listener]
) -> list[Listener]:
    """Return those of a task's listeners that belong to a published port."""
    wanted = _protocol(port), target_port(task, port)
    return [item for item in listeners if (item.protocol, item.port) == wanted]


def target_port(task: api.Task, port: api.PortConfig) -> int:
    """Return the port on which the task has to listen."""
    chosen = task.status.port_status.ports if shares_host_network(task) else ()
    numbers = (item.published_port for item in chosen if item.target_port == port.target_port)
    return next(numbers, port.target_port)


def _protocol(port: api.PortConfig) -> str:
    return api.PortConfig.Protocol.Name(port.protocol).lower()


def check_port(
    task: api.Task, port: api.PortConfig, binding: str, listeners: Sequence[Listener]
) -> str | None:
    """Return why a port is unreachable, "" if it is reachable, or None if it is not open yet."""
    if not (matches := find_listeners(task, port, listeners)):
        return None
    number = target_port(task, port)
    is_direct = shares_host_network(task) and (
        port.publish_mode == api.PortConfig.HOST or port.published_port == number
    )
    binding = listening.LOOPBACK if binding == "lo" else binding
    needed = binding if is_direct and binding.startswith("127.") else ANY_ADDRESS
    if any(not item.is_loopback or item.address == needed for item in matches):
        return ""
    published = f"{port.published_port or number}/{_protocol(port)}"
    condition = TaskCondition.LOST_PORT if is_owed(task, port) else TaskCondition.LOOPBACK_ONLY
    return condition.text(matches[0].address or "::1", published, needed)


def port_name(port: api.PortConfig) -> str:
    """Identify a published port across releases, which may change its target."""
    return f"{port.published_port or port.target_port}/{_protocol(port)}"


def is_owed(task: api.Task, port: api.PortConfig) -> bool:
    """Return whether the task's predecessor served a port, and the task has yet to."""
    name = port_name(port)
    return name in task.past.served_ports and name not in task.status.served_ports
