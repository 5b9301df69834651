"""Validation of service dependencies."""

from swarmd import api
from swarmd.api import labels
from swarmd.api.lifecycle import dependencies
from swarmd.errors import InvalidArgumentError
from swarmd.store import ReadTx, by


def check_dependencies(tx: ReadTx, spec: api.ServiceSpec, old: api.ServiceSpec | None) -> None:
    """Reject unknown dependencies and cycles.

    An unchanged label is always accepted, even if a dependency has been removed since.
    """
    label = spec.annotations.labels.get(labels.DEPENDS_ON)
    if not label or (old is not None and old.annotations.labels.get(labels.DEPENDS_ON) == label):
        return
    name, required = spec.annotations.name, dependencies.read(spec)
    for other in required:
        if other != name and not tx.services.find(by.name(other)):
            raise InvalidArgumentError(f"{labels.DEPENDS_ON}: service {other} not found")
    graph = {
        service.spec.annotations.name: _read_dependencies(service.spec)
        for service in tx.services.find()
        if labels.DEPENDS_ON in service.spec.annotations.labels
    }
    if path := dependencies.cycle(graph | {name: list(required)}):
        raise InvalidArgumentError(f"{labels.DEPENDS_ON}: dependency cycle: {' -> '.join(path)}")


def _read_dependencies(spec: api.ServiceSpec) -> list[str]:
    try:
        return list(dependencies.read(spec))
    except InvalidArgumentError:  # accepted by an older release
        return []
