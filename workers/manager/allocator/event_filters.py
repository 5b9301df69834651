"""Predicates that select and interpret store events for the allocator."""

from collections.abc import Iterable
from ipaddress import IPv4Network
from typing import Any

from swarmd import api
from swarmd.api import networks, tasks
from swarmd.rules.lifecycle import stopping
from swarmd.rules.networking import network_addresses
from swarmd.store import Created, Deleted, Updated
from swarmd.store.events import AnyChange
from workers.manager.common.ipam import host_ranges


def is_relevant_task_event(event: Any) -> bool:
    """Return whether a task was created or released its addresses."""
    return isinstance(event, Created) or is_task_detached(event)


def is_relevant_node_event(event: Any) -> bool:
    """Return whether a node's network support, addresses or attachments may have changed."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    return (
        new.description != old.description
        or new.role != old.role
        or new.status.addr != old.status.addr
        or new.manager_status.addr != old.manager_status.addr
        or list(new.attachments) != list(old.attachments)
    )


def is_task_detached(event: Any) -> bool:
    """Return whether a task that had addresses was deleted or reached a terminal state."""
    if isinstance(event, Created) or not isinstance(event.object, api.Task):
        return False
    if isinstance(event, Deleted):
        return _has_address(event.object)
    return tasks.is_terminal(event.object) and _has_address(event.old)


def is_task_crash(event: Any) -> bool:
    """Return whether a detached task has exited although it should be running."""
    is_exit = event.object.status.state in (api.TaskState.COMPLETE, api.TaskState.FAILED)
    return is_exit and event.object.desired_state == api.TaskState.RUNNING


def _has_address(task: api.Task) -> bool:
    """Return whether the task holds an address. Terminal tasks never do."""
    return any(attachment.addresses for attachment in task.networks) and not tasks.is_terminal(task)


def is_service(event: AnyChange) -> bool:
    return isinstance(event.object, api.Service)


def is_network_move(event: AnyChange) -> bool:
    """Return whether a network changed drivers, so that its services need new virtual IPs."""
    if not (isinstance(event, Updated) and isinstance(event.object, api.Network)):
        return False
    return networks.has_moved(event.old, event.object)


def may_move_subnet(event: AnyChange) -> bool:
    """Return whether a node changed, or a stopped service may have left its networks idle."""
    if isinstance(event.object, api.Service):
        return stopping.is_stopped(event.object.spec)
    return isinstance(event.object, api.Node)


def entered_blocks(event: AnyChange) -> set[IPv4Network]:
    """Return the private blocks that a node was not in before the event."""
    if isinstance(event, Deleted) or not isinstance(event.object, api.Node):
        return set()
    before = [event.old] if isinstance(event, Updated) else []
    return host_ranges.private_blocks([event.object]) - host_ranges.private_blocks(before)


def adds_network_support(event: AnyChange) -> bool:
    """Return whether a node gained network support."""
    if isinstance(event, Deleted) or not isinstance(event.object, api.Node):
        return False
    before = _capabilities(event.old) if isinstance(event, Updated) else set()
    return bool(_capabilities(event.object) - before)


def _capabilities(node: api.Node) -> set[str]:
    return {*networks.overlay_drivers(node), *filter(None, [networks.wireguard_key(node)])}


def released_addresses(event: AnyChange) -> Iterable[str]:
    """Return the addresses that the event released, as store index keys."""
    if isinstance(event, Created):
        return ()
    if isinstance(event, Deleted):
        return network_addresses.of(event.object)
    before = network_addresses.of(event.old)
    return set(before).difference(network_addresses.of(event.object)) if before else ()
