"""Human-readable summaries of service spec changes."""

from collections.abc import Iterator

from google.protobuf.message import Message

from swarmd import api
from swarmd.api.display.words import counted
from swarmd.api.settings import options

_NESTED_FIELDS = {"container", "restart", "placement", "resources"}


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
