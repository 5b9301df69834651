"""Drain pending connections and open requests before a task stops.

After a task is removed from load balancing, clients may still have its address in their DNS cache,
be in a TCP handshake with it, or be waiting in its accept queue. These connections would be refused
if the task stopped immediately.
"""

import contextlib
from typing import Final

from swarmd import api
from swarmd.api import conditions, networks
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.rules.display.words import counted
from swarmd.rules.networking import domains, endpoints
from swarmd.rules.settings import options
from swarmd.state.dns_answers import DnsAnswers
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.routing import Routing
from workers.agent.networks.view import RoutingView

_DISCOVERY_TIMEOUT: Final = 1.0
_CACHED_SECONDS: Final = 5.0  # Caches round the TTL up, or pass the answer to another cache.
# By default, Traefik lists the tasks every 15 s and applies changes up to 2 s later.
_TRAEFIK_REFRESH_SECONDS: Final = 20.0
_TRAEFIK_USES_VIRTUAL_IP: Final = ("traefik.swarm.lbswarm", "traefik.docker.lbswarm")


async def can_have_clients(task: api.Task, host: NetworkHost) -> bool:
    """Return whether connections may be on their way to a task. If in doubt, they may."""
    if task.endpoint.ports or options.of_task(task).stop_delay:
        return True
    if not task.networks:
        return False
    listeners = await host.task_listeners(task)
    return listeners is None or not all(listener.is_loopback for listener in listeners)


async def wait_replacement_listed(task: api.Task, routing: Routing) -> None:
    """Wait until a stopping task has left the view, which keeps the last one of a service.

    Discovery data is sent in batches, so the order to stop can arrive before the record of a
    start-first replacement. The service would have no task in between.
    """
    try:
        async with time_limit(_DISCOVERY_TIMEOUT):
            await routing.view.wait_until(lambda: task.id not in routing.view.value.tasks)
    except TimeoutError:  # no manager is reachable
        routing.withdraw(task.id)


async def wait_dns_expired(
    task: api.Task, routing: Routing, answers: DnsAnswers, host: NetworkHost, clock: Clock
) -> None:
    """Wait until DNS caches and proxies no longer hold the task's address.

    Other nodes remove the task from its virtual IPs in the same time, and short requests finish.
    The wait is skipped if the task has no DNS name, or if no other task of its service can take
    over. It ends early if this node knows all of the task's clients, and none is left.
    """
    if not any(has_dns(attachment.network) for attachment in task.networks):
        return
    with contextlib.suppress(TimeoutError):  # no manager is reachable
        async with time_limit(_DISCOVERY_TIMEOUT):
            await routing.records.wait_until(lambda: task.id not in routing.records.value.tasks)
            await routing.snapshot.wait_until(
                lambda: all(item.id != task.id for item in routing.snapshot.value.tasks)
            )
    view = routing.view.value
    if task.service_id not in view.services or not view.service_tasks(task.service_id):
        return
    if _has_unseen_clients(task, view):
        await clock.sleep(stop_delay(task))
        return
    deadline = clock.monotonic() + stop_delay(task)
    while clock.monotonic() < deadline:
        await clock.sleep(_POLL_INTERVAL)
        if not await _has_local_clients(task, answers, host, clock):
            return


def _has_unseen_clients(task: api.Task, view: RoutingView) -> bool:
    """Return whether another node or a proxy may know the task's address."""
    if _requested_delay(task) is not None:
        return True
    own = endpoints.addresses(task.networks)
    others = (node for node in view.nodes.values() if node.id != view.node_id)
    return any(network_id in node.addresses for node in others for network_id in own)


async def _has_local_clients(
    task: api.Task, answers: DnsAnswers, host: NetworkHost, clock: Clock
) -> bool:
    """Return whether a client is connected or may have cached the address. If in doubt, one is."""
    sent_at = answers.last_sent_at(task.id)
    if sent_at is None or clock.now() < sent_at + _CACHED_SECONDS:
        return True
    try:
        return await host.has_open_flows(endpoints.addresses(task.networks).values())
    except OSError:
        return True


def stop_delay(task: api.Task) -> float:
    """Return how long clients may keep using a task's address after its removal from discovery."""
    delay = _requested_delay(task)
    return networks.DNS_TTL_SECONDS if delay is None else delay


def _requested_delay(task: api.Task) -> float | None:
    if (delay := options.of_task(task).stop_delay) is not None:
        return delay
    labels = {key.lower(): text.lower() for key, text in task.service_annotations.labels.items()}
    is_traefik_backend = (
        any(key.startswith("traefik.") for key in labels)
        and labels.get("traefik.enable") != "false"
        and not any(labels.get(key) == "true" for key in _TRAEFIK_USES_VIRTUAL_IP)
    )
    return _TRAEFIK_REFRESH_SECONDS if is_traefik_backend else None


def has_dns(network: api.Network) -> bool:
    """Return whether swarmd provides service names and virtual IPs on the network."""
    return network.driver_state.name == networks.NODES and not networks.is_ingress(network)


_POLL_INTERVAL: Final = 0.02
_REQUEST_POLL_INTERVAL: Final = 0.2
_PLANNED: Final = (conditions.StopReason.REQUESTED, conditions.StopReason.NODE_SHUTDOWN)
_IDLE_POLLS: Final = 2  # a packet may have matched the old rules while they were being replaced


async def wait_drained(address: str, pid: int, host: NetworkHost, clock: Clock) -> None:
    """Wait until no handshake with `address` is in progress and the accept queues are empty."""
    idle_polls = 0
    while idle_polls < _IDLE_POLLS:
        await clock.sleep(_POLL_INTERVAL)
        idle_polls = 0 if await host.has_pending_connections(address, pid) else idle_polls + 1


async def wait_requests(
    task: api.Task, routing: Routing, host: NetworkHost, clock: Clock, *, since: float
) -> str:
    """Wait until the TCP connections to a withdrawn task close, and describe any others.

    A connection of the proxy is one request. Any other may be idle, which only the program knows.
    """
    seconds = domains.request_seconds(task)
    if not seconds or conditions.stop_reason(task.status) not in _PLANNED:
        return ""
    addresses = endpoints.addresses(task.networks).values()
    with contextlib.suppress(OSError):  # The task must stop even if conntrack cannot be read.
        while ports := await host.list_connections(addresses):
            requests = ports.count(domains.published_port(task))
            if not routing.view.value.service_tasks(task.service_id):
                if not requests:
                    break
                lost = counted(requests, "request")
                return f"interrupted up to {lost}, because no other replica was serving"
            if clock.monotonic() >= since + seconds:
                lost = counted(len(ports), "request" if requests == len(ports) else "connection")
                fix = "to wait longer, raise stop_grace_period above that"
                return f"interrupted {lost} after {seconds:g}s: {fix}"
            await clock.sleep(_REQUEST_POLL_INTERVAL)
    return ""
