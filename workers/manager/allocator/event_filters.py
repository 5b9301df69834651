"""Which changes matter to the allocator, and what they say (pure)."""

from collections.abc import Iterable
from typing import Any

from swarmd import api
from swarmd.api import network_addresses, networks, tasks
from swarmd.store import Created, Deleted, Updated
from swarmd.store.events import AnyChange
from workers.manager.ipam import drivers


def is_relevant_task_event(event: Any) -> bool:
    """It is new, or was on a network and has ended."""
    return isinstance(event, Created) or is_task_detached(event)


def is_relevant_node_event(event: Any) -> bool:
    """Its engine may carry networks now, or it gave addresses back."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    return (
        new.description != old.description
        or new.role != old.role
        or list(new.attachments) != list(old.attachments)
    )


def is_task_detached(event: Any) -> bool:
    """A task that was on a network is so no longer."""
    if isinstance(event, Created) or not isinstance(event.object, api.Task):
        return False
    if isinstance(event, Deleted):
        return _is_on_any(event.object)
    return tasks.is_terminal(event.object) and _is_on_any(event.old)


def _is_on_any(task: api.Task) -> bool:
    """With an address of its own: it holds none on its node's networks, or once it has ended."""
    return any(one.addresses for one in task.networks) and not tasks.is_terminal(task)


def is_service(event: AnyChange) -> bool:
    return isinstance(event.object, api.Service)


def adds_network_support(event: AnyChange) -> bool:
    """A node carries networks that did not before, or another manager knows of those of nodes."""
    if not isinstance(event.object, api.Node):
        return False
    if isinstance(event, Deleted):
        return bool(drivers.unsupported_features(event.object))
    if isinstance(event, Created):
        return bool(_can(event.object))
    new, old = event.object, event.old
    return bool(
        _can(new) - _can(old)
        or drivers.unsupported_features(old) - drivers.unsupported_features(new)
    )


def _can(node: api.Node) -> set[str]:
    return {*networks.overlay_drivers(node), *filter(None, [networks.wireguard_key(node)])}


def released_addresses(event: AnyChange) -> Iterable[str]:
    """The addresses that it gave back, as keys of the store's index."""
    if isinstance(event, Created):
        return ()
    if isinstance(event, Deleted):
        return network_addresses.of(event.object)
    before = network_addresses.of(event.old)
    return set(before).difference(network_addresses.of(event.object)) if before else ()
