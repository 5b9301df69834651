"""What is known of the cluster, by the names that people use (pure)."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundService, FoundTask
from swarmd.state.dynamic_ports import PortMappings


@dataclass(frozen=True)
class Snapshot:
    """What a manager last told this node."""

    discovery: FollowResponse
    node_id: str

    @cached_property
    def node_addresses(self) -> dict[str, str]:
        """This node's address in each of its networks."""
        here = (dict(one.addresses) for one in self.discovery.nodes if one.id == self.node_id)
        return next(here, {})

    @cached_property
    def ingress(self) -> frozenset[str]:
        return frozenset(one.id for one in self.discovery.networks if one.ingress)

    @cached_property
    def networks(self) -> dict[str, str]:
        """Their ids, by name."""
        return {one.name.lower(): one.id for one in self.discovery.networks}

    @cached_property
    def network_by_address(self) -> dict[str, str]:
        """The network of each of this node's own addresses."""
        return {address: network for network, address in self.node_addresses.items()}

    def dynamic_ports(self, noted: PortMappings) -> PortMappings:
        """Of the tasks here: where each listens, by its address and its service's port.

        Those `noted` are of tasks that are to come, or to go, unless another has the address.
        """
        others = {key: port for key, port in noted.items() if self.find_task(key[0]) is None}
        return others | {
            (address, asked): port
            for task in self.discovery.tasks
            if task.node_id == self.node_id
            for asked, port in task.chosen_ports.items()
            for address in task.addresses.values()
        }

    @cached_property
    def stacks(self) -> frozenset[str]:
        return frozenset(one.stack.lower() for one in self.discovery.services if one.stack)

    @cached_property
    def services(self) -> dict[str, FoundService]:
        return {one.id: one for one in self.discovery.services}

    def find_in_network(self, network: str, name: str) -> Sequence[FoundService]:
        """The services that go by that name in a network; an alias may lead to several."""
        return self._in_network.get((network, name), ())

    def find_service(self, name: str) -> FoundService | None:
        """The service that the whole cluster knows by that name."""
        return self._by_full_name.get(name)

    def tasks(self, service: FoundService) -> Sequence[FoundTask]:
        """Those that take connections."""
        return self._tasks.get(service.id, ())

    def find_task(self, address: str) -> FoundTask | None:
        """The task that has that address in any network."""
        return self._by_address.get(address)

    @cached_property
    def _by_full_name(self) -> dict[str, FoundService]:
        return {one.name.lower(): one for one in self.discovery.services}

    @cached_property
    def _in_network(self) -> dict[tuple[str, str], list[FoundService]]:
        found: dict[tuple[str, str], list[FoundService]] = defaultdict(list)
        for service in self.discovery.services:
            for network in service.networks:
                names = {service.name, short_name(service), *network.aliases}
                for name in {one.lower() for one in names}:
                    found[network.id, name].append(service)
        return found

    @cached_property
    def _tasks(self) -> dict[str, list[FoundTask]]:
        found: dict[str, list[FoundTask]] = defaultdict(list)
        for task in self.discovery.tasks:
            found[task.service_id].append(task)
        return found

    @cached_property
    def _by_address(self) -> dict[str, FoundTask]:
        return {
            address: task for task in self.discovery.tasks for address in task.addresses.values()
        }


def short_name(service: FoundService) -> str:
    """As its stack's file calls it; `db` of `shop_db`."""
    return service.name.removeprefix(f"{service.stack}_") if service.stack else service.name


def task_label(task: FoundTask) -> str:
    """What stands in front of its service's name: a slot; a global service has none."""
    return str(task.slot) if task.slot else task.id
