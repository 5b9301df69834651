"""The checks of a service's domains that need the store."""

from collections.abc import Iterable

from swarmd import api
from swarmd.api import images, networks
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.networking import domain_names
from swarmd.rules.releases import canaries, payload_versions
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.ipam import drivers


def check(tx: ReadTx, specs: Iterable[api.ServiceSpec], origin: api.Service.Origin) -> None:
    """Reject new names that the cluster cannot serve, or that belong to another owner."""
    holders = None
    for spec in specs:
        if names := _new_names(tx, spec):
            _check_mesh(tx, spec)
            holders = _find_holders(tx) if holders is None else holders
            for name in names:
                _check_owner(spec, name, holders.get(domain_names.split(name)[0], ()), origin)


def _new_names(tx: ReadTx, spec: api.ServiceSpec) -> list[str]:
    names = list(options.of_service(spec).domains)
    for stored in tx.services.find(by.name(spec.annotations.name)) if names else ():
        if _owner(stored.spec) == _owner(spec):
            return [name for name in names if name not in options.of_service(stored.spec).domains]
    return names


def _owner(spec: api.ServiceSpec) -> str:
    stack = spec.annotations.labels.get(labels.STACK)
    return f"stack {stack}" if stack else f"service {spec.annotations.name}"


def _find_holders(tx: ReadTx) -> dict[str, list[api.ServiceSpec]]:
    """Return the specs that have each name, including those that a release may fall back to."""
    holders: dict[str, list[api.ServiceSpec]] = {}
    for service in tx.services.find():
        may_return = canaries.is_active(service) or (
            service.update_status.state == api.UpdateStatus.UPDATING
            and service.spec.update.failure_action == api.UpdateConfig.ROLLBACK
        )
        for spec in (service.spec, service.previous_spec) if may_return else (service.spec,):
            for name, _ in map(domain_names.split, options.of_service(spec).domains):
                holders.setdefault(name, []).append(spec)
    return holders


def _check_owner(
    spec: api.ServiceSpec,
    entry: str,
    holders: Iterable[api.ServiceSpec],
    origin: api.Service.Origin,
) -> None:
    name, _ = domain_names.split(entry)
    for other in holders:
        service = other.annotations.name
        if _owner(other) == _owner(spec) or service == spec.annotations.name:
            continue
        if origin.limited:
            raise InvalidArgumentError(
                f"domain {name} is already in use outside {_owner(spec)}: choose another name, or"
                " ask an admin to release it"
            )
        has_stack = any(item.annotations.labels.get(labels.STACK) for item in (spec, other))
        if not has_stack and entry not in options.of_service(other).domains:
            continue  # Services outside stacks may divide a name by path.
        raise InvalidArgumentError(
            f"domain {name} belongs to {_owner(other)}: choose another name, or first remove it"
            f" from {service} and let that update finish"
        )


def _check_mesh(tx: ReadTx, spec: api.ServiceSpec) -> None:
    available = drivers.available_drivers(tx)
    if not (
        networks.NODES in available if images.is_host(spec.task.container.image) else available
    ):
        raise FailedPreconditionError(
            f"{labels.DOMAINS} needs the routing mesh, but no node has overlay networking: run"
            " `swarmd doctor` on a node to see what it lacks"
        )


def lacks_certificate(tx: ReadTx, spec: api.ServiceSpec) -> str:
    """Return the name of the service's certificate secret if it does not exist, or else ""."""
    name = options.of_service(spec).domain_certificate
    return name if name and payload_versions.latest(name, tx.secrets.find()) is None else ""


def check_certificate(tx: ReadTx, spec: api.ServiceSpec, old: api.ServiceSpec | None) -> None:
    """Reject a missing certificate secret, unless `old` had the same problem."""
    name = lacks_certificate(tx, spec)
    if name and (old is None or lacks_certificate(tx, old) != name):
        raise InvalidArgumentError(
            f"{labels.DOMAIN_CERTIFICATE}: secret {name} not found: create it with `swarmctl secret"
            " create`, and name it without a version number"
        )
