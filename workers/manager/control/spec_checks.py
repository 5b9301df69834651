"""The one list of checks for the spec of a creation, an update or a rollback."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import images, networks
from swarmd.errors import FailedPreconditionError, UnimplementedError
from swarmd.rules.lifecycle import dependencies, health_checks
from swarmd.rules.networking import listening
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.store import WriteTx
from workers.manager.common.ipam import drivers
from workers.manager.common.placement import hosts
from workers.manager.control import (
    domain_checks,
    port_checks,
    references,
    service_checks,
    socket_checks,
)


@dataclass(frozen=True, slots=True)
class Change:
    """A spec that is about to be stored. `stored` is None for a new service."""

    tx: WriteTx
    spec: api.ServiceSpec
    stored: api.Service | None
    origin: api.Service.Origin
    now: float

    @property
    def old(self) -> api.ServiceSpec | None:
        return self.stored.spec if self.stored else None

    @property
    def service_id(self) -> str:
        return self.stored.id if self.stored else ""

    @property
    def changes_dependencies(self) -> bool:
        """Unchanged dependencies are accepted, even if one has been removed since."""
        return not self.old or dependencies.read(self.old) != dependencies.read(self.spec)


def _host_process(change: Change) -> None:
    is_host = images.is_host(change.spec.task.container.image)
    networked = not is_host or networks.NODES in drivers.available_drivers(change.tx)
    service_checks.check_host_process(change.spec, change.old, networked=networked)


def _dependencies_exist(change: Change) -> None:
    if change.changes_dependencies:
        service_checks.check_dependencies_exist(change.tx, change.spec)


def _no_cycle(change: Change) -> None:
    if change.changes_dependencies:
        service_checks.check_no_cycle(change.tx, change.spec)


def _ports(change: Change) -> None:
    if not change.old or change.spec.endpoint != change.old.endpoint:
        port_checks.check_conflicts(change.tx, change.spec.endpoint, change.service_id)


def _ingress(change: Change) -> None:
    if port_checks.needs_ingress(change.spec) and not any(
        map(networks.is_ingress, change.tx.networks.find())
    ):
        raise FailedPreconditionError(
            "service needs ingress network, but no ingress network is present"
        )


def _bind_addresses(change: Change) -> None:
    """Refuse an address on the Docker Engines' networks, once a change affects ports or tasks."""
    spec, old = change.spec, change.old
    bound = listening.restricted(spec.annotations)
    is_same = old and (old.task, listening.restricted(old.annotations)) == (spec.task, bound)
    if not bound or is_same or images.is_host(spec.task.container.image):
        return
    service = api.Service(spec=spec, endpoint=change.stored.endpoint if change.stored else None)
    if hosts.service_driver(change.tx, service) == networks.OVERLAY:
        port, address = min(bound.items())
        raise FailedPreconditionError(
            f"{spec.annotations.name} uses a network of the Docker Engine nodes, which would open"
            f" port {port} on all addresses instead of {address}: remove the address, or run the"
            f" service on swarmd nodes, with networks that have {networks.CARRIER}=nodes"
        )


def _identity(change: Change) -> None:
    spec, old = change.spec, change.old or change.spec
    if list(spec.networks) != list(old.networks) and list(spec.task.networks) == list(
        old.task.networks
    ):
        # The deprecated ServiceSpec.networks field may only change during a migration.
        raise UnimplementedError("networks must be migrated to TaskSpec before being changed")
    if spec.WhichOneof("mode") != old.WhichOneof("mode"):
        raise UnimplementedError("service mode change is not allowed")
    if spec.annotations.name != old.annotations.name:
        raise UnimplementedError("renaming services is not supported")


def _node_loss(change: Change) -> None:
    service = api.Service(id=change.service_id, spec=change.spec)
    service_checks.check_node_loss(change.tx, service, change.stored)


class Check(NamedTuple):
    run: Callable[[Change], None]
    in_rollback: bool = True
    """False if a spec that was once accepted can run although it would now fail the check."""


CHECKS: Final = (
    Check(lambda c: service_checks.check_size(c.spec, c.old), in_rollback=False),
    Check(lambda c: options.check_spec(c.spec, c.old), in_rollback=False),
    Check(lambda c: health_checks.check_spec(c.spec), in_rollback=False),
    Check(lambda c: socket_checks.check_spec(c.spec), in_rollback=False),
    Check(lambda c: replica_data.check_spec(c.spec), in_rollback=False),
    Check(lambda c: service_checks.check_schedule(c.spec, c.now, c.old), in_rollback=False),
    Check(lambda c: domain_checks.check(c.tx, [c.spec], c.origin)),
    Check(lambda c: domain_checks.check_certificate(c.tx, c.spec, c.old)),
    Check(_host_process, in_rollback=False),
    Check(lambda c: references.check_no_ingress_attachment(c.tx, c.spec.task)),
    Check(_ports),
    Check(lambda c: socket_checks.check_conflicts(c.tx, c.spec, c.old)),
    Check(_ingress),
    Check(_bind_addresses, in_rollback=False),
    Check(lambda c: references.check_secrets_exist(c.tx, c.spec.task.container)),
    Check(lambda c: references.check_secret_variables(c.tx, c.spec)),
    Check(lambda c: references.check_configs_exist(c.tx, c.spec.task.container)),
    Check(_identity),
    Check(_node_loss),
    Check(_dependencies_exist, in_rollback=False),
    Check(_no_cycle),
)


def check(change: Change, *, is_rollback: bool = False) -> None:
    """Raise the error of the first check that fails."""
    for entry in CHECKS:
        if entry.in_rollback or not is_rollback:
            entry.run(change)
