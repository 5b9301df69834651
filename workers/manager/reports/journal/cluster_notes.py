"""Journal notes for changes to services, nodes, circuit breakers and backups."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from google.protobuf.message import Message

from swarmd import api
from swarmd.api import services
from swarmd.api.enums import enum_name
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.rules.display.runs import describe
from swarmd.rules.display.words import counted
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import breakers
from swarmd.rules.settings import options
from swarmd.store import Created, Deleted, Updated
from workers.manager.reports.journal.entries import Note

_AVAILABILITY: Final = {
    api.NodeSpec.Availability.ACTIVE: "activated",
    api.NodeSpec.Availability.PAUSE: "paused",
    api.NodeSpec.Availability.DRAIN: "drained",
}
_NESTED_FIELDS = {"container", "restart", "placement", "resources"}


def is_relevant_node_event(event: Any) -> bool:
    """Return whether a node event is more than a routine description update."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    return bool(
        new.status.state != old.status.state
        or new.spec.availability != old.spec.availability
        or new.role != old.role
    )


def describe_service(change: Any) -> Iterable[Note]:
    """Yield notes for a service that was created, removed or updated."""
    service: api.Service = change.object
    if isinstance(change, Created):
        yield _service_note(service, "created", _describe_mode(service))
    elif isinstance(change, Deleted):
        yield _service_note(service, "removed", "requested by user")
    else:
        yield from _describe_service_update(service, change.old)


def describe_node(change: Any) -> Iterable[Note]:
    """Yield notes for a node that joined, left, or changed its state, availability or role."""
    node: api.Node = change.object
    if isinstance(change, Created):
        yield Note("joined", node_id=node.id)
        return
    if isinstance(change, Deleted):
        yield Note("removed", "requested by user", node_id=node.id)
        return
    old = change.old
    if node.status.state != old.status.state:
        state = enum_name(api.NodeStatus.State, node.status.state).lower()
        yield Note(state, node.status.message, node_id=node.id)
    if node.spec.availability != old.spec.availability:
        yield Note(_AVAILABILITY.get(node.spec.availability, "changed"), node_id=node.id)
    if node.role != old.role:
        promoted = node.role == api.NodeRole.MANAGER
        yield Note("promoted" if promoted else "demoted", node_id=node.id)


def describe_breaker(change: Any, service: api.Service | None) -> Iterable[Note]:
    """Yield a note if a circuit breaker changed state."""
    breaker: Breaker = change.object
    if service is None or isinstance(change, Deleted):
        return
    old = change.old.state if isinstance(change, Updated) else Breaker.State.CLOSED
    if breaker.state == old:
        return
    if breaker.state == Breaker.State.CLOSED:
        yield _service_note(service, "released", breaker.reason)
    elif breaker.state == Breaker.State.PROBING:
        yield _service_note(
            service, "probed", f"task {breaker.probe_task_id} was started as a probe"
        )
    elif old == Breaker.State.PROBING:
        yield _service_note(service, "held", "the probe task did not keep running")
    else:
        yield _service_note(service, "held", breakers.cause(breaker))


def describe_backup(change: Any) -> Iterable[Note]:
    """Yield a note for each backup."""
    if not isinstance(change, Deleted):
        yield Note("backed up", node_id=change.object.node_id)


def describe_command(change: Any) -> Iterable[Note]:
    """Yield a note for each recorded request or refusal."""
    if not isinstance(change, Deleted):
        command = change.object
        yield Note(
            command.what,
            command.why,
            command.service_id,
            command.service_name,
            node_id="" if command.service_id or command.task_id else command.node_id,
            task_id=command.task_id,
            slot=command.slot,
            task_node_id=command.node_id,
        )


def _describe_service_update(new: api.Service, old: api.Service) -> Iterable[Note]:
    if new.spec_version != old.spec_version or new.spec != old.spec:
        is_rollback = services.rolling_back(new) and not services.rolling_back(old)
        action = "rolled back" if is_rollback else "updated"
        yield _service_note(new, action, _describe_version(new, old))
    message = new.update_status.message
    if runs.is_scheduled(new):
        if (run := runs.last(new)) and run != runs.last(old):
            yield _service_note(new, "run", f"{run.number} {describe(run)}")
        return
    state = new.update_status.state
    if state != old.update_status.state and message:
        yield _service_note(new, "update", message)


def _describe_version(new: api.Service, old: api.Service) -> str:
    summary = describe_changes(new.spec, old.spec)
    return f"to version {new.spec_version.index}{f': {summary}' if summary else ''}"


def _describe_mode(service: api.Service) -> str:
    if services.is_replicated(service):
        return f"with {counted(service.spec.replicated.replicas, 'replica')}"
    return services.mode(service).replace("_", " ")


def _service_note(service: api.Service, action: str, reason: str) -> Note:
    name = service.spec.annotations.name
    return Note(action, reason, service_id=service.id, service_name=name)


def describe_changes(new: api.ServiceSpec, old: api.ServiceSpec) -> str:
    """Summarize the differences, such as "image nginx:1 to nginx:2, env", or return ""."""
    return ", ".join(dict.fromkeys(_changes(new, old)))


def _changes(new: api.ServiceSpec, old: api.ServiceSpec) -> Iterator[str]:
    before, after = old.task.container.image, new.task.container.image
    if before != after:
        yield f"image {before} to {after}" if before else f"image {after}"
    settings = options.task_settings(new).items() ^ options.task_settings(old).items()
    yield from sorted({name.replace("_", " ") for name, _ in settings})
    for change in _changed_fields(new.task, old.task):
        if not (settings and change == "restart requested"):
            yield change
    yield from _changed_fields(new, old)
    if old.replicated.replicas != new.replicated.replicas:
        yield f"from {old.replicated.replicas} to {counted(new.replicated.replicas, 'replica')}"


def _changed_fields(new: Message, old: Message) -> Iterator[str]:
    """Yield the names of the fields that differ, descending into the large nested messages."""
    for field in new.DESCRIPTOR.fields:
        name = field.name
        new_value, old_value = getattr(new, name), getattr(old, name)
        if new_value == old_value or name in ("image", "task", "replicated"):
            continue
        if name in _NESTED_FIELDS:
            yield from _changed_fields(new_value, old_value)
        elif name == "force_update":
            yield "restart requested"
        else:
            yield name.replace("_", " ")
