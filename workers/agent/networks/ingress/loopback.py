"""Report published ports that cannot reach a task because it listens only on loopback.

Connections are not forwarded there, because such a program may trust all of its clients.
"""

from collections.abc import Callable, Sequence
from typing import Final

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.api.networking import listening
from swarmd.api.networking.private_networks import shares_host_network
from swarmd.clock import Clock
from swarmd.concurrency import Watched
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress.listeners import ANY_ADDRESS, Listener
from workers.agent.networks.isolation.bound_ports import bind_address
from workers.agent.networks.view import RoutingView

_MIN_INTERVAL: Final = 0.1
_MAX_INTERVAL: Final = 30.0
_BACKOFF_FACTOR: Final = 1.2


async def watch(
    task: api.Task,
    view: Watched[RoutingView],
    report: Callable[[str], None],
    host: NetworkHost,
    clock: Clock,
) -> None:
    """Report the task's error, or "", repeatedly until all of its ports are reachable."""
    interval = _MIN_INTERVAL
    while True:
        listeners = await host.task_listeners(task)
        service = view.value.services.get(task.service_id)
        errors = [
            check_port(task, port, bind_address(task, port, service), listeners or ())
            for port in task.endpoint.ports
        ]
        report(next(filter(None, errors), ""))
        if all(error == "" for error in errors):
            return
        await clock.sleep(interval)
        interval = min(interval * _BACKOFF_FACTOR, _MAX_INTERVAL)


def check_port(
    task: api.Task, port: api.PortConfig, binding: str, listeners: Sequence[Listener]
) -> str | None:
    """Return why a port is unreachable, "" if it is reachable, or None if it is not open yet."""
    number, is_direct = port.target_port, False
    if shares_host_network(task):
        chosen = {item.target_port: item.published_port for item in task.status.port_status.ports}
        number = chosen.get(number, number)
        is_direct = port.publish_mode == api.PortConfig.HOST or port.published_port == number
    protocol = api.PortConfig.Protocol.Name(port.protocol).lower()
    matches = [item for item in listeners if (item.protocol, item.port) == (protocol, number)]
    if not matches:
        return None
    binding = listening.LOOPBACK if binding == "lo" else binding
    needed = binding if is_direct and binding.startswith("127.") else ANY_ADDRESS
    if any(not item.is_loopback or item.address == needed for item in matches):
        return ""
    published = f"{port.published_port or number}/{protocol}"
    return TaskCondition.LOOPBACK_ONLY.text(matches[0].address or "::1", published, needed)
