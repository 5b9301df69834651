"""Allocator.run: from events to one store change."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import networks as questions
from swarmd.api import tasks
from swarmd.api.times import timestamp
from swarmd.clock import Clock
from swarmd.errors import NameConflictError, SwarmError
from swarmd.ids import new_id
from swarmd.logs import fields, get_logger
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
from workers.manager.allocator import event_filters, networks
from workers.manager.allocator.ports import (
    PortPool,
    PortUnavailableError,
    allocate,
    is_allocated,
)
from workers.manager.ipam import drivers, subnets
from workers.manager.ipam.address_pool import AddressPool, NoAddressError

log = get_logger(__name__)

_MESSAGE: Final = "pending task scheduling"
_STRANDED: Final = "its network was never allocated"
_NO_INGRESS: Final = "the ingress network is missing"
_TASKS_A_COMMIT: Final = 200
Change = Callable[[WriteTx], None]


class Allocator:
    """Gives services their endpoints, networks their subnets, nodes and tasks their addresses."""

    def __init__(
        self, store: Store, clock: Clock, random: Random, addresses: AddressPool | None = None
    ) -> None:
        self._store = store
        self._clock = clock
        self._random = random
        self._addresses = addresses or AddressPool()
        self._ports: PortPool = PortPool()
        self._waiting: dict[str, str] = {}
        """Why a service's tasks wait, by service id."""

    async def run(self) -> None:
        """Allocate what is there, then whatever comes; until cancelled."""
        await self._store.follow(
            self._follow,
            Select(api.Service),
            Select(api.Task, where=event_filters.is_relevant_task_event),
            Select(api.Network),
            Select(api.Node, where=event_filters.is_relevant_node_event),
        )

    async def _follow(self, watcher: Watcher) -> None:
        self._ports, self._waiting = PortPool(), {}
        self._addresses.reset()
        await self._prepare()
        tx = self._store.view()
        services = tx.services.find()
        for service in services:
            self._ports.restore(service)
        await self._drop_left_behind()
        await self._give_subnets()
        nodes = filter(networks.uses_networks, tx.nodes.find())
        await self._settle_nodes(node.id for node in nodes)
        await self._allocate({service.id for service in services}, None)
        async for events in watcher:
            await self._observe([one for one in events if not isinstance(one, Committed)])

    async def _prepare(self) -> None:
        """The nodes' own networks are there to be named; what an earlier version left is mended."""
        tx = self._store.view()
        for name in networks.PREDEFINED_DRIVERS:
            if any(map(questions.is_predefined, tx.networks.find(by.name(name)))):
                continue
            try:
                one = networks.build_predefined(new_id(self._random), name)
                await self._store.update(partial(_create, network=one))
            except NameConflictError:
                log.warning(
                    "a network has the name of one that each node has: until it is removed, no"
                    " service can be on that",
                    extra=fields(network=name),
                )
        nameless = [one.id for one in tx.networks.find() if not one.HasField("driver_state")]
        stranded = [one.id for one in tx.tasks.find() if networks.is_stranded(one)]
        if stranded:
            log.warning("tasks cannot start", extra=fields(tasks=len(stranded), reason=_STRANDED))
        now = self._clock.now()
        changes = [partial(_name_driver, network_id=one) for one in nameless]
        await self._commit([*changes, *(partial(_reject, task_id=t, now=now) for t in stranded)])

    # --- what came

    async def _observe(self, events: Sequence[Event]) -> None:
        found: list[Any] = [one for one in events if isinstance(one, Created | Updated | Deleted)]
        changed = {one.object.id for one in found if event_filters.is_service(one)}
        gone = [
            e.object.id for e in found if event_filters.is_service(e) and isinstance(e, Deleted)
        ]
        for one in gone:
            self._ports.release(one)
            self._waiting.pop(one, None)
        released = [key for one in found for key in event_filters.released_addresses(one)]
        self._addresses.release(released)
        self._addresses.recheck_full(self._store.view())
        of_networks = any(isinstance(one.object, api.Network) for one in found)
        if of_networks:
            self._addresses.retain({one.id for one in self._store.view().networks.find()})
        if any(isinstance(one.object, api.Node) for one in found if isinstance(one, Deleted)):
            await self._drop_left_behind()
        allocated = False
        if of_networks or any(map(event_filters.adds_network_support, found)):
            allocated = await self._give_subnets()
        await self._settle_nodes(self._unsettled(found, every=of_networks))
        if allocated:
            changed |= {one.id for one in self._store.view().services.find()}
        if gone or released or of_networks:
            await self._allocate(changed | set(self._waiting), None)
        else:
            new = [one.object.id for one in found if isinstance(one.object, api.Task)]
            await self._allocate(changed, new)

    def _unsettled(self, found: Iterable[Any], *, every: bool) -> set[str]:
        """The nodes that may need other addresses."""
        if every:  # ingress may be a new one
            return {
                one.id for one in self._store.view().nodes.find() if questions.overlay_drivers(one)
            }
        ids = {one.object.node_id for one in found if event_filters.is_task_detached(one)}
        return (
            ids | {one.object.id for one in found if event_filters.adds_network_support(one)}
        ) - {""}

    # --- networks and nodes

    async def _give_subnets(self) -> bool:
        """Whether any network got its subnet: none does while no node would carry it."""
        tx = self._store.view()
        waiting = [
            one
            for one in networks.find_unallocated(tx)
            if not drivers.unavailable_reason(tx, one.spec)
        ]
        results = await self._store.batch([partial(_give_subnet, network_id=n.id) for n in waiting])
        for network, result in zip(waiting, results, strict=True):
            if isinstance(result, SwarmError):
                told = fields(network=network.spec.annotations.name, reason=result)
                log.warning("a network cannot be had", extra=told)
        await self._add_ingress()
        return not all(isinstance(result, SwarmError) for result in results)

    async def _add_ingress(self) -> None:
        """One more where a second kind of carrier came; it gets its subnet as its event comes."""
        for one in list(drivers.missing_ingress(self._store.view())):
            one.id = new_id(self._random)
            await self._commit([partial(_create, network=one)])

    async def _drop_left_behind(self) -> None:
        """Containers that were attached by hand are gone with their node: nobody else says so."""
        left = networks.find_orphaned_attachments(self._store.view())
        await self._commit([partial(_drop_task, task_id=one.id) for one in left])

    async def _settle_nodes(self, node_ids: Iterable[str]) -> None:
        settle = partial(networks.reconcile_node, pool=self._addresses)
        await self._commit([partial(settle, node_id=one) for one in node_ids])

    # --- services and tasks

    async def _allocate(self, service_ids: set[str], task_ids: Iterable[str] | None) -> None:
        """Endpoints for these services; then on with these tasks, for None with all that wait."""
        tx = self._store.view()
        found = (tx.services.get(service_id) for service_id in service_ids)
        services = [one for one in found if one and not _is_settled(tx, one)]
        await self._give_endpoints(services)
        tx = self._store.view()
        if task_ids is None:
            waiting = tx.tasks.find(by.task_state(api.TaskState.NEW))
        else:
            news_of = (tx.tasks.get(one) for one in task_ids)
            waiting = [one for one in news_of if one and one.status.state == api.TaskState.NEW]
            for service in services:
                waiting += tx.tasks.find(
                    by.all_of(by.service(service.id), by.task_state(api.TaskState.NEW))
                )
        queue = iter(waiting)
        while some := list(islice(queue, _TASKS_A_COMMIT)):
            await self._commit([self._vote(one) for one in some if not self._is_told(one)])

    def _is_told(self, task: api.Task) -> bool:
        """It waits for an address of a full network, and says so."""
        full = self._addresses.full
        return bool(task.status.err and full) and any(n.target in full for n in task.spec.networks)

    async def _commit(self, changes: list[Change]) -> None:
        for result in await self._store.batch(changes):
            if isinstance(result, NoAddressError):
                log.warning("an address is missing", extra=fields(reason=result))
            elif isinstance(result, SwarmError):
                # Changed or removed meanwhile: its event is already in our queue.
                log.debug("an allocation was overtaken", extra=fields(reason=result))

    async def _give_endpoints(self, services: Iterable[api.Service]) -> None:
        changes = list(self._endpoints(services))
        results = await self._store.batch([change for _, change in changes])
        for (service, _), result in zip(changes, results, strict=True):
            if isinstance(result, NoAddressError):
                self._wait(service, result)

    def _endpoints(self, services: Iterable[api.Service]) -> Iterator[tuple[api.Service, Change]]:
        """The changes that give these their endpoints; none for one that must wait."""
        tx = self._store.view()
        for service in services:
            self._waiting.pop(service.id, None)
            try:
                if questions.has_ingress_port(service.spec):
                    _check_ingress(tx)
                ports = allocate(service, self._ports)
            except PortUnavailableError as error:
                self._wait(service, error)
            else:
                give = partial(_give_endpoint, service=service, ports=ports, book=self._addresses)
                yield service, give

    def _wait(self, service: api.Service, reason: SwarmError) -> None:
        told = fields(service=service.id, reason=reason)
        log.warning("a service waits for its endpoint", extra=told)
        self._waiting[service.id] = str(reason)

    def _vote(self, task: api.Task) -> Change:
        """The change that moves a NEW task on, or says why it stays."""
        now = timestamp(self._clock.now())

        def change(tx: WriteTx) -> None:
            new = tx.tasks.copy(task.id)
            service = tx.services.get(new.service_id) if new.service_id else None
            if new.status.state != api.TaskState.NEW or (new.service_id and service is None):
                return
            attached: list[api.NetworkAttachment] = []
            try:
                if tasks.is_wanted_job(new):  # else it is on its way to its end, and needs nothing
                    self._check_endpoint(tx, service)
                    attached = networks.allocate_attachments(tx, new, service, self._addresses)
            except SwarmError as reason:
                if new.status.err != str(reason):
                    new.status.err = str(reason)
                    tx.tasks.update(new)
                return
            if service is not None and service.HasField("endpoint"):
                new.endpoint.CopyFrom(service.endpoint)
            new.networks.extend(attached)
            new.status.state = api.TaskState.PENDING
            new.status.message = _MESSAGE
            new.status.err = ""
            new.status.timestamp.CopyFrom(now)
            tx.tasks.update(new)

        return change

    def _check_endpoint(self, tx: ReadTx, service: api.Service | None) -> None:
        """Raises PortUnavailableError until it has its ports and addresses."""
        if service is not None and not _is_settled(tx, service):
            raise PortUnavailableError(
                self._waiting.get(service.id, "its service has no endpoint yet")
            )


def _is_settled(tx: ReadTx, service: api.Service) -> bool:
    """Its endpoint is what its spec asks for."""
    return is_allocated(service) and networks.has_addresses(tx, service)


def _give_endpoint(
    tx: WriteTx, service: api.Service, ports: Sequence[api.PortConfig], book: AddressPool
) -> None:
    """What it has stays as it is: only what is missing is given, and what is too much taken."""
    now = tx.services.copy(service.id)
    kept = {one.network_id: one.addr for one in now.endpoint.virtual_ips}
    now.ClearField("endpoint")
    if service.spec.HasField("endpoint"):
        now.endpoint.spec.CopyFrom(service.spec.endpoint)
        now.endpoint.ports.extend(ports)
    for network in networks.endpoint_networks(tx, service):
        address = kept.get(network.id, "")
        if not address and questions.gives_virtual_addresses(network):
            address = book.allocate(tx, network)
        now.endpoint.virtual_ips.add(network_id=network.id, addr=address)
    tx.services.update(now)


def _give_subnet(tx: WriteTx, network_id: str) -> None:
    network = tx.networks.copy(network_id)
    subnets.allocate(tx, network)
    tx.networks.update(network)


def _create(tx: WriteTx, network: api.Network) -> None:
    tx.networks.create(network)


def _name_driver(tx: WriteTx, network_id: str) -> None:
    """SwarmKit's own swarmctl lists no network without one."""
    network = tx.networks.copy(network_id)
    network.driver_state.name = questions.driver(network)
    tx.networks.update(network)


def _drop_task(tx: WriteTx, task_id: str) -> None:
    tx.tasks.delete(task_id)


def _reject(tx: WriteTx, task_id: str, now: float) -> None:
    task = tx.tasks.copy(task_id)
    if not networks.is_stranded(task):
        return
    task.status.state = api.TaskState.REJECTED
    task.status.err = _STRANDED
    task.status.timestamp.CopyFrom(timestamp(now))
    task.status.ClearField("applied_at")  # it told of the state before
    tx.tasks.update(task)


def _check_ingress(tx: ReadTx) -> None:
    if not any(map(questions.is_ingress, tx.networks.find())):
        raise PortUnavailableError(_NO_INGRESS)
