"""What an update changed in a service, in words (pure)."""

from collections.abc import Iterator

from google.protobuf.message import Message

from swarmd import api
from swarmd.api import options
from swarmd.api.words import counted

_INNER = {"container", "restart", "placement", "resources"}


def describe_changes(new: api.ServiceSpec, old: api.ServiceSpec) -> str:
    """image nginx:1 to nginx:2, env, from 2 to 3 replicas; nothing where the specs are alike."""
    return ", ".join(dict.fromkeys(_changes(new, old)))


def _changes(new: api.ServiceSpec, old: api.ServiceSpec) -> Iterator[str]:
    before, after = old.task.container.image, new.task.container.image
    if before != after:
        yield f"image {before} to {after}" if before else f"image {after}"
    settings = options.task_settings(new).items() ^ options.task_settings(old).items()
    yield from sorted({name.replace("_", " ") for name, _ in settings})
    for change in _fields(new.task, old.task):
        if not (settings and change == "restarted by command"):
            yield change
    yield from _fields(new, old)
    if old.replicated.replicas != new.replicated.replicas:
        yield f"from {old.replicated.replicas} to {counted(new.replicated.replicas, 'replica')}"


def _fields(new: Message, old: Message) -> Iterator[str]:
    """The names of the fields that differ; those of the parts that have many, one by one."""
    for field in new.DESCRIPTOR.fields:
        name = field.name
        ours, theirs = getattr(new, name), getattr(old, name)
        if ours == theirs or name in ("image", "task", "replicated"):
            continue
        if name in _INNER:
            yield from _fields(ours, theirs)
        elif name == "force_update":
            yield "restarted by command"
        else:
            yield name.replace("_", " ")
