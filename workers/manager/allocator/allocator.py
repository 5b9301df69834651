"""The allocator's event loop."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import networks as api_networks
from swarmd.api import tasks
from swarmd.api.times import timestamp
from swarmd.common.clock import Clock
from swarmd.common.ids import new_id
from swarmd.common.logs import fields, get_logger
from swarmd.errors import NameConflictError, SwarmError
from swarmd.store import (
    Committed,
    Created,
    Deleted,
    Event,
    ReadTx,
    Select,
    Store,
    Updated,
    Watcher,
    WriteTx,
    by,
)
from workers.manager.allocator import event_filters, networks, virtual_ips
from workers.manager.allocator.ports import (
    PortPool,
    PortUnavailableError,
    allocate,
    is_allocated,
    task_endpoint,
)
from workers.manager.common.guard import Guard
from workers.manager.common.ipam import drivers, subnets
from workers.manager.common.ipam.address_pool import AddressPool, NoAddressError
from workers.manager.common.write_retry import WriteRetry

log = get_logger(__name__)

_PENDING_MESSAGE: Final = "pending task scheduling"
_NO_INGRESS: Final = "the ingress network is missing"
_TASKS_PER_COMMIT: Final = 200
_DETACH_DELAY_SECONDS: Final = 1.0
_TIMER_SLACK: Final = 0.001  # a timer can fire this many seconds early
Change = Callable[[WriteTx], None]


class Allocator:
    """The leader component that allocates service endpoints, subnets and addresses."""

    def __init__(
        self, store: Store, clock: Clock, rng: Random, addresses: AddressPool | None = None
    ) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._addresses = addresses or AddressPool()
        self._ports: PortPool = PortPool()
        self._retry = WriteRetry("allocator", clock, rng)
        self._guard = Guard("Allocator", store)
        self._waiting: dict[str, str] = {}
        """The reason why each service has no endpoint yet, by service ID."""
        self._needs_repair: set[str] = set()
        """The IDs of services that may lack a virtual IP."""
        self._detach_at: dict[str, float] = {}
        """When to reconcile each node on which a task has crashed.

        Until then, the node keeps its addresses, so that a replacement finds its networks ready.
        """

    async def run(self) -> None:
        """Allocate for existing objects, then follow store changes until cancelled."""
        await self._guard.follow(
            self._follow,
            Select(api.Service),
            Select(api.Task, where=event_filters.is_relevant_task_event),
            Select(api.Network),
            Select(api.Node, where=event_filters.is_relevant_node_event),
        )

    async def _follow(self, watcher: Watcher) -> None:
        await self.allocate_existing()
        while True:
            while await self._retry.back_off():
                await self.allocate_existing()
            due = min(self._detach_at.values(), default=None)
            seconds = None if due is None else max(0.0, due - self._clock.monotonic())
            events = await watcher.next_within(seconds, self._clock)
            await self._observe([event for event in events if not isinstance(event, Committed)])

    async def allocate_existing(self) -> None:
        """Allocate for the objects that are in the store now, and return."""
        self._ports, self._waiting = PortPool(), {}
        self._addresses.reset()
        await self._create_predefined()
        tx = self._store.view()
        services = tx.services.find()
        for service in services:
            with self._guard:
                self._ports.restore(service)
        await self._delete_orphaned_attachments()
        await self._allocate_subnets()
        await self._move_subnets()
        nodes = filter(networks.uses_networks, tx.nodes.find())
        await self._reconcile_nodes(node.id for node in nodes)
        await self._allocate({service.id for service in services}, None)
        self._needs_repair = {service.id for service in services}
        await self._repair_virtual_ips()

    async def _create_predefined(self) -> None:
        """Create the predefined networks."""
        tx = self._store.view()
        for name in networks.PREDEFINED_DRIVERS:
            if any(map(api_networks.is_predefined, tx.networks.find(by.name(name)))):
                continue
            network = networks.build_predefined(new_id(self._rng), name)
            (result,) = await self._write([partial(_create, network=network)])
            if isinstance(result, NameConflictError):
                log.warning(
                    "cannot create a predefined network because its name is in use: remove the"
                    " conflicting network",
                    extra=fields(network=name),
                )

    # --- events

    async def _observe(self, events: Sequence[Event]) -> None:
        changes: list[Any] = [
            event for event in events if isinstance(event, Created | Updated | Deleted)
        ]
        changed = {event.object.id for event in changes if event_filters.is_service(event)}
        removed = [
            e.object.id for e in changes if event_filters.is_service(e) and isinstance(e, Deleted)
        ]
        for service_id in removed:
            self._ports.release(service_id)
            self._waiting.pop(service_id, None)
        released = [key for event in changes for key in event_filters.released_addresses(event)]
        with self._guard:
            self._addresses.release(released)
            self._addresses.recheck_full(self._store.view())
        networks_changed = any(isinstance(event.object, api.Network) for event in changes)
        if networks_changed:
            self._addresses.retain({network.id for network in self._store.view().networks.find()})
        if any(
            isinstance(event.object, api.Node) for event in changes if isinstance(event, Deleted)
        ):
            await self._delete_orphaned_attachments()
        if released or any(map(event_filters.may_move_subnet, changes)):
            await self._move_subnets(changes)
        allocated = False
        if networks_changed or any(map(event_filters.adds_network_support, changes)):
            allocated = await self._allocate_subnets()
        await self._reconcile_nodes(self._affected_nodes(changes, all_nodes=networks_changed))
        if allocated or any(map(event_filters.is_network_move, changes)):
            changed |= {service.id for service in self._store.view().services.find()}
        if removed or released or networks_changed:
            await self._allocate(changed | set(self._waiting), None)
        else:
            new = [event.object.id for event in changes if isinstance(event.object, api.Task)]
            await self._allocate(changed, new)
        self._needs_repair |= changed
        await self._repair_virtual_ips()

    def _affected_nodes(self, changes: Iterable[Any], *, all_nodes: bool) -> set[str]:
        """Return the IDs of the nodes whose network attachments may need to change."""
        if all_nodes:  # the ingress network may have been replaced
            return {
                node.id
                for node in self._store.view().nodes.find()
                if api_networks.overlay_drivers(node)
            }
        now = self._clock.monotonic()
        ids = {node_id for node_id, due in self._detach_at.items() if due <= now + _TIMER_SLACK}
        for node_id in ids:
            del self._detach_at[node_id]
        for event in filter(event_filters.is_task_detached, changes):
            if event_filters.is_task_crash(event):
                self._detach_at.setdefault(event.object.node_id, now + _DETACH_DELAY_SECONDS)
            else:
                ids.add(event.object.node_id)
        return (
            ids
            | {event.object.id for event in changes if event_filters.adds_network_support(event)}
        ) - {""}

    # --- networks and nodes

    async def _allocate_subnets(self) -> bool:
        """Allocate subnets for networks that some node supports. Return whether any succeeded."""
        tx = self._store.view()
        waiting = [
            network
            for network in networks.find_unallocated(tx)
            if not drivers.unavailable_reason(tx, network.spec)
        ]
        results = await self._write([partial(_allocate_subnet, network_id=n.id) for n in waiting])
        for network, result in zip(waiting, results, strict=True):
            if isinstance(result, SwarmError):
                details = fields(network=network.spec.annotations.name, reason=result)
                log.warning("failed to allocate network", extra=details)
        await self._add_ingress()
        return not all(isinstance(result, SwarmError) for result in results)

    async def _move_subnets(self, changes: Iterable[Any] = ()) -> None:
        """Move idle networks out of the ranges that the nodes' hosts use."""
        tx = self._store.view()
        with self._guard:
            blocks = {block for event in changes for block in event_filters.entered_blocks(event)}
            if movable := subnets.find_movable(tx, blocks):
                await self._commit([partial(subnets.move, network_id=key) for key in movable])
                self._addresses.retain(
                    {network.id for network in tx.networks.find()} - set(movable)
                )

    async def _add_ingress(self) -> None:
        """Create an ingress network for each new driver. Its creation event triggers allocation."""
        for network in list(drivers.missing_ingress(self._store.view())):
            network.id = new_id(self._rng)
            await self._commit([partial(_create, network=network)])

    async def _delete_orphaned_attachments(self) -> None:
        """Delete the attachment tasks of removed nodes, which no other component cleans up."""
        orphans = networks.find_orphaned_attachments(self._store.view())
        await self._commit([partial(_delete_task, task_id=task.id) for task in orphans])

    async def _reconcile_nodes(self, node_ids: Iterable[str]) -> None:
        reconcile = partial(networks.reconcile_node, pool=self._addresses)
        await self._commit([partial(reconcile, node_id=node_id) for node_id in node_ids])

    # --- services and tasks

    async def _allocate(self, service_ids: set[str], task_ids: Iterable[str] | None) -> None:
        """Allocate for the given services and tasks. A `task_ids` of None means all NEW tasks."""
        tx = self._store.view()
        stored = (tx.services.get(service_id) for service_id in service_ids)
        lacks_endpoint = partial(self._guard.test, lambda service: not _has_endpoint(tx, service))
        services = [service for service in stored if service and lacks_endpoint(service)]
        await self._allocate_endpoints(services)
        tx = self._store.view()
        if task_ids is None:
            waiting = tx.tasks.find(by.task_state(api.TaskState.NEW))
        else:
            candidates = (tx.tasks.get(task_id) for task_id in task_ids)
            waiting = [
                task for task in candidates if task and task.status.state == api.TaskState.NEW
            ]
            for service in services:
                waiting += tx.tasks.find(
                    by.all_of(by.service(service.id), by.task_state(api.TaskState.NEW))
                )
        queue = iter(waiting)
        while batch := list(islice(queue, _TASKS_PER_COMMIT)):
            await self._commit(
                [self._plan_task(task) for task in batch if not self._is_waiting_for_address(task)]
            )

    async def _repair_virtual_ips(self) -> None:
        service_ids, self._needs_repair = self._needs_repair, set()
        repair = partial(virtual_ips.repair, pool=self._addresses)
        for service_id in sorted(service_ids):
            tx = self._store.view()
            service = tx.services.get(service_id)
            if service is not None and self._guard.test(
                partial(virtual_ips.needs_repair, tx), service
            ):
                # Commit each one, because the capacity check counts only committed addresses.
                await self._commit([partial(repair, service_id=service_id)])

    def _is_waiting_for_address(self, task: api.Task) -> bool:
        """Return whether the task needs a full network and already reports an error."""
        full = self._addresses.full
        return bool(task.status.err and full) and any(n.target in full for n in task.spec.networks)

    async def _write(self, changes: list[Change]) -> list[SwarmError | None]:
        """Commit the changes. If the store fails, `_follow` allocates everything again."""
        results = await self._guard.batch(changes)
        self._retry.record(results)
        return results

    async def _commit(self, changes: list[Change]) -> None:
        for result in await self._write(changes):
            if isinstance(result, NoAddressError):
                log.warning("failed to allocate address", extra=fields(reason=result))
            elif isinstance(result, SwarmError):
                # Either a concurrent change has queued another event, or a retry follows.
                log.debug("skipped allocation", extra=fields(reason=result))

    async def _allocate_endpoints(self, services: Iterable[api.Service]) -> None:
        changes = list(self._plan_endpoints(services))
        results = await self._write([change for _, change in changes])
        for (service, _), result in zip(changes, results, strict=True):
            if isinstance(result, NoAddressError):
                self._mark_waiting(service, result)

    def _plan_endpoints(
        self, services: Iterable[api.Service]
    ) -> Iterator[tuple[api.Service, Change]]:
        """Reserve ports and yield an endpoint change for each service that can proceed."""
        tx = self._store.view()
        for service in services:
            self._waiting.pop(service.id, None)
            with self._guard:
                try:
                    if api_networks.has_ingress_port(service.spec):
                        _check_ingress(tx)
                    ports = allocate(service, self._ports)
                except PortUnavailableError as error:
                    self._mark_waiting(service, error)
                else:
                    change = partial(
                        _write_endpoint, service=service, ports=ports, pool=self._addresses
                    )
                    yield service, change

    def _mark_waiting(self, service: api.Service, reason: SwarmError) -> None:
        details = fields(service=service.id, reason=reason)
        log.warning("failed to allocate service endpoint", extra=details)
        self._waiting[service.id] = str(reason)

    def _plan_task(self, task: api.Task) -> Change:
        """Return a change that moves a NEW task to PENDING, or records why it must wait."""
        now = timestamp(self._clock.now())

        def change(tx: WriteTx) -> None:
            new = tx.tasks.copy(task.id)
            service = tx.services.get(new.service_id) if new.service_id else None
            if new.status.state != api.TaskState.NEW or (new.service_id and service is None):
                return
            attached: list[api.NetworkAttachment] = []
            try:
                if tasks.is_wanted_job(new):  # a task that is being shut down needs no resources
                    self._check_endpoint(tx, service)
                    attached = networks.allocate_attachments(tx, new, service, self._addresses)
            except SwarmError as reason:
                if new.status.err != str(reason):
                    new.status.err = str(reason)
                    tx.tasks.update(new)
                return
            if service is not None and (service.HasField("endpoint") or new.endpoint.spec.ports):
                new.endpoint.CopyFrom(task_endpoint(new, service))
            new.networks.extend(attached)
            new.status.state = api.TaskState.PENDING
            new.status.message = _PENDING_MESSAGE
            new.status.err = ""
            new.status.timestamp.CopyFrom(now)
            tx.tasks.update(new)

        return change

    def _check_endpoint(self, tx: ReadTx, service: api.Service | None) -> None:
        """Raise PortUnavailableError unless the service has its ports and addresses."""
        if service is not None and not _has_endpoint(tx, service):
            raise PortUnavailableError(
                self._waiting.get(service.id, "its service has no endpoint yet")
            )


def _has_endpoint(tx: ReadTx, service: api.Service) -> bool:
    """Return whether the service's endpoint matches its spec."""
    return is_allocated(service) and networks.has_addresses(tx, service)


def _write_endpoint(
    tx: WriteTx, service: api.Service, ports: Sequence[api.PortConfig], pool: AddressPool
) -> None:
    """Update the endpoint to match the spec, keeping the virtual IPs that are still needed."""
    current = tx.services.copy(service.id)
    existing = {vip.network_id: vip for vip in current.endpoint.virtual_ips}
    current.ClearField("endpoint")
    if service.spec.HasField("endpoint"):
        current.endpoint.spec.CopyFrom(service.spec.endpoint)
        current.endpoint.ports.extend(ports)
    for network in networks.endpoint_networks(tx, service):
        vip = existing.get(network.id)
        if vip is None or bool(vip.addr) != api_networks.gives_virtual_addresses(network):
            vip = virtual_ips.allocate(tx, network, pool)
        current.endpoint.virtual_ips.append(vip)
    if current.spec == service.spec and not _has_endpoint(tx, current):
        raise ValueError("no endpoint matches the spec")  # each write would cause another one
    tx.services.update(current)


def _allocate_subnet(tx: WriteTx, network_id: str) -> None:
    network = tx.networks.copy(network_id)
    subnets.allocate(tx, network)
    tx.networks.update(network)


def _create(tx: WriteTx, network: api.Network) -> None:
    tx.networks.create(network)


def _delete_task(tx: WriteTx, task_id: str) -> None:
    tx.tasks.delete(task_id)


def _check_ingress(tx: ReadTx) -> None:
    if not any(map(api_networks.is_ingress, tx.networks.find())):
        raise PortUnavailableError(_NO_INGRESS)
