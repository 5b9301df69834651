"""Find logical inconsistencies in a readable store.

In a live store, the tasks of a deleted service can briefly outlive it. Only tasks that should still
be running are checked.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from swarmd import api
from swarmd.rules import defaults
from swarmd.security.certificates import BadCertificateError
from swarmd.security.root_ca import get_signer
from swarmd.store.backend import Row, Snapshot, corrupt_store_error
from swarmd.store.rows import decode_row, is_known
from swarmd.store.tables import ALL_KINDS, Kind

Objects = Mapping[str, Mapping[str, Any]]
"""Objects by kind and ID."""


def decode_objects(snapshot: Snapshot, location: str) -> Objects:
    """Decode all rows of known kinds. Raises CorruptStateError for an invalid row."""
    objects: dict[str, dict[str, Any]] = {kind.name: {} for kind in ALL_KINDS}
    for row in snapshot.rows:
        if row.version > snapshot.version or row.id in objects.get(row.kind, ()):
            raise corrupt_store_error(location, f"{row.kind} {row.id} has an invalid ID or version")
        if is_known(row):
            objects[row.kind][row.id] = decode_row(row, location)
    return objects


def find_inconsistencies(snapshot: Snapshot, location: str = "the backup") -> list[str]:
    """Return a message for each inconsistency. Raises like `decode_objects`."""
    objects = decode_objects(snapshot, location)
    problems = [
        *_check_versions(objects, snapshot.rows),
        *_check_names(objects),
        *_check_cluster(objects),
    ]
    for check in (_check_tasks, _check_services, _check_breakers, _check_pins):
        problems += check(objects)
    return problems


def _check_versions(objects: Objects, rows: Iterable[Row]) -> Iterator[str]:
    for row in filter(is_known, rows):
        version = objects[row.kind][row.id].meta.version.index
        if version != row.version:
            yield f"{row.kind} {row.id} has row version {row.version} but object version {version}"


def _check_names(objects: Objects) -> Iterator[str]:
    for kind in ALL_KINDS:
        if kind.unique is not None:
            yield from _find_duplicate_names(kind, objects[kind.name], kind.indexes[kind.unique])


def _find_duplicate_names(
    kind: Kind[Any], objects: Mapping[str, Any], get_keys: Callable[[Any], Iterable[Any]]
) -> Iterator[str]:
    owners: dict[Any, str] = {}
    for object_id, obj in objects.items():
        for key in get_keys(obj):
            other = owners.setdefault(key, object_id)
            if other != object_id:
                name = str(key).replace("\0", " ")
                yield f"{kind.name} {object_id} and {kind.name} {other} both have the name {name}"


def _check_cluster(objects: Objects) -> Iterator[str]:
    clusters = [
        cluster
        for cluster in objects["cluster"].values()
        if cluster.spec.annotations.name == defaults.CLUSTER_NAME
    ]
    if not clusters:
        yield "there is no cluster object"
        return
    if not any(node.role == api.NodeRole.MANAGER for node in objects["node"].values()):
        yield "no node is a manager"
    try:
        get_signer(clusters[0].root_ca)
    except BadCertificateError as error:
        if not clusters[0].spec.ca_config.external_cas:
            yield f"the root CA cannot sign: {error}"


def _check_tasks(objects: Objects) -> Iterator[str]:
    for task in objects["task"].values():
        if max(task.status.state, task.desired_state) > api.TaskState.RUNNING:
            continue
        if task.service_id and task.service_id not in objects["service"]:
            yield f"task {task.id} belongs to service {task.service_id}, which does not exist"
        if task.node_id and task.node_id not in objects["node"]:
            yield f"task {task.id} is on node {task.node_id}, which does not exist"
        references = [("volume", attachment.id) for attachment in task.volumes]
        yield from _check_references(f"task {task.id}", references, objects)


def _check_services(objects: Objects) -> Iterator[str]:
    for service in objects["service"].values():
        container = service.spec.task.container
        references = [
            *(("secret", ref.secret_id) for ref in container.secrets),
            *(("config", ref.config_id) for ref in container.configs),
        ]
        yield from _check_references(f"service {service.id}", references, objects)


def _check_breakers(objects: Objects) -> Iterator[str]:
    for breaker in objects["breaker"].values():
        if breaker.id not in objects["service"]:
            yield f"breaker {breaker.id} belongs to a service that does not exist"


def _check_pins(objects: Objects) -> Iterator[str]:
    # A pin to a removed node is valid: the replica waits until it is unpinned. One with local data
    # outlives its service.
    for pin in objects["pin"].values():
        if pin.service_id not in objects["service"] and not pin.local_data:
            yield f"pin {pin.id} belongs to a service that does not exist"


def _check_references(
    owner: str, references: Iterable[tuple[str, str]], objects: Objects
) -> Iterator[str]:
    for kind, object_id in references:
        if object_id not in objects[kind]:
            yield f"{owner} needs {kind} {object_id}, which does not exist"
