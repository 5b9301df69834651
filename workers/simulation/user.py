"""A simulated user that creates, updates, scales, rolls back and removes services.

It calls the real control API handlers with the version that it last read, and checks that every
acknowledged write is on the disk.
"""

import contextlib
from collections.abc import Callable
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.errors import SwarmError
from swarmd.rules.lifecycle import stopping
from workers.manager.control.server import ControlServicer
from workers.simulation import coverage, specs
from workers.simulation.deployment_checks import is_in_stack
from workers.simulation.disk import Disk

_Availability = api.NodeSpec.Availability
_PREVIOUS = api.UpdateServiceRequest.Rollback.PREVIOUS
_NEW_PAYLOAD_RATE: Final = 0.3  # probability of adding a secret or config, per action
_NETWORK_CHANGE_RATE: Final = 0.2  # probability of adding or removing a network
_MAX_NETWORKS: Final = 4
_AMENDMENTS: Final = ("stop", "scale", "scale", "label")


class User:
    """A client that performs one action at a time. Errors are traced and not retried."""

    def __init__(
        self,
        control: Callable[[], ControlServicer | None],
        disk: Disk,
        rng: Random,
        trace: Callable[[str], None],
        report_violation: Callable[[str, str], None],
    ) -> None:
        self._control = control
        self._disk = disk
        self._rng = rng
        self._trace = trace
        self.report_violation = report_violation
        self._service_count = 0
        self._inventory = specs.Inventory()

    async def act(self, max_services: int) -> None:
        """Perform one random action on the services outside the stack."""
        control = self._control()
        if control is None:
            return
        listed = (await control.ListServices(api.ListServicesRequest(), None)).services
        services = [service for service in listed if not is_in_stack(service)]
        actions: list[Any] = [
            self._update,
            self._update,
            self._scale,
            self._roll_back,
            self._remove,
        ]
        if len(services) < max_services:
            actions += [self._create] * 6
        if self._rng.random() < _NEW_PAYLOAD_RATE:
            await self._try(self._create_payload, control, None)
        if self._rng.random() < _NETWORK_CHANGE_RATE:
            below_limit = len(self._inventory.networks) < _MAX_NETWORKS
            await self._try(
                self._create_network if below_limit else self._remove_network, control, None
            )
        action = self._rng.choice(actions) if services else self._create
        await self._try(action, control, self._rng.choice(services) if services else None)

    async def choose_service(self) -> api.Service | None:
        control = self._control()
        if control is None:
            return None
        services = (await control.ListServices(api.ListServicesRequest(), None)).services
        return self._rng.choice(services) if services else None

    async def edit(self, service_id: str, change: Callable[[api.ServiceSpec], object]) -> None:
        """Update a service with the spec that `change` modifies in place."""

        async def update(control: ControlServicer, _: object) -> None:
            request = api.GetServiceRequest(service_id=service_id)
            service = (await control.GetService(request, None)).service
            spec = _copy(service.spec)
            change(spec)
            await self._send(control, service, spec)

        if (control := self._control()) is not None:
            await self._try(update, control, None)

    async def create(self, spec: api.ServiceSpec) -> api.Service | None:
        if (control := self._control()) is not None:
            with contextlib.suppress(SwarmError):
                request = api.CreateServiceRequest(spec=spec)
                return (await control.CreateService(request, None)).service
        return None

    async def remove(self, service: api.Service) -> None:
        if (control := self._control()) is not None:
            await self._try(self._remove, control, service)

    async def roll_back(self, service: api.Service) -> None:
        if (control := self._control()) is not None:
            await self._try(self._roll_back, control, service)

    async def create_secret(self, name: str) -> None:
        if (control := self._control()) is not None:
            spec = api.SecretSpec(annotations=api.Annotations(name=name), data=name.encode())
            await control.CreateSecret(api.CreateSecretRequest(spec=spec), None)

    def amend(self, spec: api.ServiceSpec) -> None:
        """Make a random change that replaces no task."""
        match "start" if stopping.is_stopped(spec) else self._rng.choice(_AMENDMENTS):
            case "start":
                spec.CopyFrom(stopping.started(spec))
            case "stop":
                spec.CopyFrom(stopping.stopped(spec))
            case "scale":
                specs.scale(self._rng, spec)
            case _:
                spec.annotations.labels["team"] = str(self._rng.randrange(2))

    async def set_availability(self, node_id: str, availability: int) -> None:
        def change(spec: api.NodeSpec) -> None:
            spec.availability = _Availability.ValueType(availability)

        await self._update_node(node_id, change)

    async def relabel(self, node_id: str) -> None:
        def change(spec: api.NodeSpec) -> None:
            spec.annotations.labels.clear()
            spec.annotations.labels.update(specs.labels(self._rng))

        await self._update_node(node_id, change)

    async def remove_node(self, node_id: str) -> bool:
        """Force the removal of a node and return whether it succeeded."""
        control = self._control()
        if control is None:
            return False
        request = api.RemoveNodeRequest(node_id=node_id, force=True)

        async def remove(control: ControlServicer, _: object) -> None:
            await control.RemoveNode(request, None)

        return await self._try(remove, control, None)

    async def _update_node(self, node_id: str, change: Callable[[api.NodeSpec], None]) -> None:
        control = self._control()
        if control is None:
            return

        async def update(control: ControlServicer, _: object) -> None:
            node = (await control.GetNode(api.GetNodeRequest(node_id=node_id), None)).node
            change(node.spec)
            request = api.UpdateNodeRequest(
                node_id=node_id, node_version=node.meta.version, spec=node.spec
            )
            response = await control.UpdateNode(request, None)
            self._check_durable("node", response.node)

        await self._try(update, control, None)

    async def _try(
        self, action: Any, control: ControlServicer, service: api.Service | None
    ) -> bool:
        try:
            await action(control, service)
        except SwarmError as error:
            self._trace(f"user: request failed: {error}")
            return False
        return True

    async def _create(self, control: ControlServicer, _: api.Service | None) -> None:
        self._service_count += 1
        spec = specs.service(self._rng, f"service{self._service_count}", self._inventory)
        response = await control.CreateService(api.CreateServiceRequest(spec=spec), None)
        self._inventory.services.append(spec.annotations.name)
        self._check_durable("service", response.service)
        self._trace(f"user: creates {_describe(spec)}")

    async def _create_payload(self, control: ControlServicer, _: object) -> None:
        """Create a secret or config. They are never removed, so a missing one is always a bug."""
        inventory, rng = self._inventory, self._rng
        name = f"payload{len(inventory.secrets) + len(inventory.configs)}-{rng.randrange(1 << 20)}"
        annotations, data = api.Annotations(name=name), name.encode()
        if rng.random() < 0.5:  # noqa: PLR2004
            secret = api.CreateSecretRequest(
                spec=api.SecretSpec(annotations=annotations, data=data)
            )
            response = await control.CreateSecret(secret, None)
            inventory.secrets[name] = response.secret.id
            self._check_durable("secret", response.secret)
        else:
            config = api.CreateConfigRequest(
                spec=api.ConfigSpec(annotations=annotations, data=data)
            )
            created = await control.CreateConfig(config, None)
            inventory.configs[name] = created.config.id
            self._check_durable("config", created.config)

    async def _create_network(self, control: ControlServicer, _: object) -> None:
        spec = specs.new_network(self._rng, f"network{self._rng.randrange(1 << 20)}")
        response = await control.CreateNetwork(api.CreateNetworkRequest(spec=spec), None)
        self._inventory.networks[spec.annotations.name] = response.network.id
        self._check_durable("network", response.network)
        self._trace(f"user: creates {spec.annotations.name} {spec.ipam.configs[0].subnet}")

    async def _remove_network(self, control: ControlServicer, _: object) -> None:
        """Try to remove a network. The API rejects this if the network is in use."""
        name = self._rng.choice(list(self._inventory.networks)[1:])
        request = api.RemoveNetworkRequest(network_id=self._inventory.networks[name])
        await control.RemoveNetwork(request, None)
        del self._inventory.networks[name]
        self._trace(f"user: removes {name}")

    async def _update(self, control: ControlServicer, service: api.Service) -> None:
        spec = _copy(service.spec)
        specs.change(self._rng, spec, self._inventory)
        await self._send(control, service, spec)

    async def _scale(self, control: ControlServicer, service: api.Service) -> None:
        spec = _copy(service.spec)
        specs.scale(self._rng, spec)
        await self._send(control, service, spec)

    async def _send(
        self, control: ControlServicer, service: api.Service, spec: api.ServiceSpec
    ) -> None:
        request = api.UpdateServiceRequest(
            service_id=service.id, service_version=service.meta.version, spec=spec
        )
        response = await control.UpdateService(request, None)
        self._check_durable("service", response.service)
        self._trace(f"user: updates {_describe(spec)}")

    async def _roll_back(self, control: ControlServicer, service: api.Service) -> None:
        current = await control.GetService(api.GetServiceRequest(service_id=service.id), None)
        service = current.service
        request = api.UpdateServiceRequest(
            service_id=service.id,
            service_version=service.meta.version,
            spec=service.spec,
            rollback=_PREVIOUS,
        )
        response = await control.UpdateService(request, None)
        self._check_durable("service", response.service)
        self._trace(f"user: rolls back {_describe(response.service.spec)}")

    async def _remove(self, control: ControlServicer, service: api.Service) -> None:
        request = api.RemoveServiceRequest(service_id=service.id)
        await control.RemoveService(request, None)
        if ("service", service.id) in self._disk.rows:
            self.report_violation("durable", f"{service.id} was removed but is still on disk")
        self._trace(f"user: removes {service.spec.annotations.name}")

    def _check_durable(self, kind: str, obj: Any) -> None:
        coverage.evaluate("durable")
        row = self._disk.rows.get((kind, obj.id))
        if row is None or row.version < obj.meta.version.index:
            self.report_violation("durable", f"{kind} {obj.id} was acknowledged but is not on disk")


def _copy(spec: api.ServiceSpec) -> api.ServiceSpec:
    copied = api.ServiceSpec()
    copied.CopyFrom(spec)
    return copied


def _describe(spec: api.ServiceSpec) -> str:
    """Format a spec on one line."""
    text = " ".join(str(spec).split())
    return f"{spec.annotations.name}: {text}"
