"""Service discovery data, indexed for DNS lookups."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundService, FoundTask
from swarmd.state.dynamic_ports import PortMappings


@dataclass(frozen=True)
class Snapshot:
    """One generation of this node's routing view."""

    discovery: FollowResponse
    node_id: str
    recorded_ports: PortMappings = field(default_factory=dict)
    is_known: bool = True
    """False if the cluster's records are missing, so that any service may exist."""

    @classmethod
    def from_file(cls, saved: FollowResponse) -> "Snapshot":
        """Return the snapshot for a routing view that the agent has saved."""
        ports = {(item.address, item.target_port): item.port for item in saved.local.dynamic_ports}
        return cls(saved, saved.local.node_id, ports, saved.complete)

    @cached_property
    def node_addresses(self) -> dict[str, str]:
        """This node's address on each network, by network ID."""
        matches = (dict(node.addresses) for node in self.discovery.nodes if node.id == self.node_id)
        return next(matches, {})

    @cached_property
    def ingress(self) -> frozenset[str]:
        return frozenset(network.id for network in self.discovery.networks if network.ingress)

    @cached_property
    def internal(self) -> frozenset[str]:
        return frozenset(network.id for network in self.discovery.networks if network.internal)

    @cached_property
    def networks(self) -> dict[str, str]:
        """Network IDs by lowercase name."""
        return {network.name.lower(): network.id for network in self.discovery.networks}

    @cached_property
    def network_by_address(self) -> dict[str, str]:
        """The network ID for each of this node's addresses."""
        return {address: network for network, address in self.node_addresses.items()}

    def dynamic_ports(self) -> PortMappings:
        """Map the address and target port of each local task to the port that it listens on.

        The recorded ports cover tasks that are starting or stopping. One is ignored if a healthy
        task has the same address.
        """
        unlisted = {
            key: port
            for key, port in self.recorded_ports.items()
            if (owner := self.find_task(key[0])) is None or owner.starting
        }
        return unlisted | {
            (address, target_port): port
            for task in self.discovery.tasks
            if task.node_id == self.node_id
            for target_port, port in task.chosen_ports.items()
            for address in task.addresses.values()
        }

    @cached_property
    def stacks(self) -> frozenset[str]:
        return frozenset(
            service.stack.lower() for service in self.discovery.services if service.stack
        )

    @cached_property
    def services(self) -> dict[str, FoundService]:
        return {service.id: service for service in self.discovery.services}

    @cached_property
    def local_standalone(self) -> Sequence[tuple[str, str]]:
        """The network ID and address of each attachment of a standalone container on this node."""
        tasks = (task for task in self._all_tasks if task.node_id == self.node_id)
        return [item for task in tasks if not task.service_id for item in task.addresses.items()]

    def find_in_network(self, network: str, name: str) -> Sequence[FoundService]:
        """Return the services with this name on a network. An alias can match several."""
        return self._by_network_and_name.get((network, name), ())

    def find_service(self, name: str) -> FoundService | None:
        """Return the service with this cluster-wide name."""
        return self._by_full_name.get(name)

    def tasks(self, service: FoundService) -> Sequence[FoundTask]:
        """Return the starting and healthy tasks of a service."""
        return self._tasks.get(service.id, ())

    def find_task(self, address: str) -> FoundTask | None:
        """Return the task that has this address on any network."""
        return self._by_address.get(address)

    def find_named_tasks(self, network: str, name: str) -> Sequence[FoundTask]:
        """Return the tasks on a network that have this name, hostname or container ID."""
        return [task for task in self._by_task_name.get(name, ()) if network in task.addresses]

    def find_virtual_ip(self, address: str) -> FoundService | None:
        """Return the service that has this virtual IP."""
        return self._by_virtual_ip.get(address)

    def find_network(self, address: str) -> str:
        """Return the ID of the network on which a task or service has this address, or ""."""
        if task := self.find_task(address):
            return next(key for key, value in task.addresses.items() if value == address)
        if service := self.find_virtual_ip(address):
            return next(network.id for network in service.networks if network.virtual_ip == address)
        return ""

    @cached_property
    def _all_tasks(self) -> Sequence[FoundTask]:
        return [*self.discovery.starting_tasks, *self.discovery.tasks]

    @cached_property
    def _by_task_name(self) -> dict[str, list[FoundTask]]:
        index: dict[str, list[FoundTask]] = defaultdict(list)
        for task in self._all_tasks:
            for name in task.names:
                index[name.lower()].append(task)
        return index

    @cached_property
    def _by_virtual_ip(self) -> dict[str, FoundService]:
        return {
            network.virtual_ip: service
            for service in self.discovery.services
            for network in service.networks
            if network.virtual_ip
        }

    @cached_property
    def _by_full_name(self) -> dict[str, FoundService]:
        return {service.name.lower(): service for service in self.discovery.services}

    @cached_property
    def _by_network_and_name(self) -> dict[tuple[str, str], list[FoundService]]:
        index: dict[tuple[str, str], list[FoundService]] = defaultdict(list)
        for service in self.discovery.services:
            for network in service.networks:
                names = {service.name, short_name(service), *network.aliases}
                for name in {alias.lower() for alias in names}:
                    index[network.id, name].append(service)
        return index

    @cached_property
    def _tasks(self) -> dict[str, list[FoundTask]]:
        index: dict[str, list[FoundTask]] = defaultdict(list)
        for task in self._all_tasks:
            index[task.service_id].append(task)
        return index

    @cached_property
    def _by_address(self) -> dict[str, FoundTask]:
        return {address: task for task in self._all_tasks for address in task.addresses.values()}


def short_name(service: FoundService) -> str:
    """Return the service name without its stack prefix, such as `db` for `shop_db`."""
    return service.name.removeprefix(f"{service.stack}_") if service.stack else service.name


def task_label(task: FoundTask) -> str:
    """Return the DNS label of a task: its slot, or its ID if the service is global."""
    return str(task.slot) if task.slot else task.id
