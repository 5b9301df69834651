"""The names of data directories, and the states of their moves.

A directory belongs to a replica name, SERVICE.SLOT, so a new service with the same name finds it.
Named data is the directory NAME.1, so a service can also name the data of another or former one.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api import images, services
from swarmd.api.protos.data_pb2 import DataMove
from swarmd.api.task_labels import TaskLabel
from swarmd.errors import InvalidArgumentError
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import NAMED_DATA, REPLICA_NAME

OPERATION: Final = "data"
MAX_PER_NODE: Final = 10_000
BEFORE_SWITCH: Final = (DataMove.CHECKING, DataMove.STOPPING, DataMove.COPYING)
ACTIVE: Final = (*BEFORE_SWITCH, DataMove.STARTING)


def is_name(text: str) -> bool:
    return REPLICA_NAME.fullmatch(text) is not None


def split(replica: str) -> tuple[str, int]:
    """Return the service name and the slot, or raise InvalidArgumentError."""
    if (match := REPLICA_NAME.fullmatch(replica)) is None:
        raise InvalidArgumentError(
            f'invalid replica "{replica[:100]}": expected SERVICE.SLOT, such as db.1'
        )
    return match[1], int(match[2])


def name_of(task: api.Task) -> str:
    return f"{task.service_annotations.name}.{task.slot}"


def used_by(task: api.Task) -> str:
    """Return the replica whose data the task uses, or "" if there is none."""
    values = options.of_task(task)
    if values.data_directory:
        return f"{values.data_name}.1" if values.data_name else name_of(task)
    return values.data_from and (TaskLabel.DATA.read(task) or values.data_from)


def has_directory(task: api.Task) -> bool:
    """Return False if the task has no data, or only follows a replica that has no directory."""
    return options.of_task(task).data_directory or TaskLabel.DATA.is_set(task)


def base_name(spec: api.ServiceSpec) -> str:
    """Return the name of the service's directories without a slot, or "" if it has none."""
    values = options.of_service(spec)
    return (values.data_name or spec.annotations.name) if values.data_directory else ""


def directories_of(spec: api.ServiceSpec) -> list[str]:
    """Return the directories that the service uses once it is started."""
    if not (name := base_name(spec)):
        return []
    spec = stopping.started(spec)
    if options.of_service(spec).data_name:
        slots = range(1, 2)
    elif spec.HasField("replicated"):
        slots = range(1, spec.replicated.replicas + 1)
    else:
        slots = range(spec.replicated_job.total_completions or 1)
    return [f"{name}.{slot}" for slot in slots[:MAX_PER_NODE]]


def advice(replica: str, host: str = "NODE") -> str:
    return (
        f"to use the files on a server: swarmctl data move --no-copy {replica} {host}; to start"
        f" without them: swarmctl data move --empty {replica} {host}"
    )


def change_warnings(old: api.ServiceSpec, new: api.ServiceSpec) -> list[str]:
    """Describe what the update of a single service does to its data."""
    if (name := base_name(old)) and name != base_name(new):
        return [f"the data {name} is kept, but {new.annotations.name} no longer uses it"]
    return scaling_warnings(old, new)


def scaling_warnings(old: api.ServiceSpec, new: api.ServiceSpec) -> list[str]:
    """Describe the directories that a change of scale adds or hides behind the service's port."""
    values, name = options.of_service(new), new.annotations.name
    before, after = (stopping.started(spec).replicated.replicas for spec in (old, new))
    low, high = sorted((max(before, 1), after))
    has_port = new.endpoint.ports or values.domains or values.socket
    if not (values.data_directory and has_port and 0 < low < high) or values.data_name:
        return []
    changed = f"{name}.{low + 1}" + (f" to {name}.{high}" if high > low + 1 else "")
    effect = f"{changed} will serve the same port without the files of {name}.1"
    if after < before:
        effect = f"the files of {changed} are kept, but no longer served"
    return [f"each replica has its own data directory, so {effect}; to share one, set data_name"]


def mark(spec: api.ServiceSpec) -> None:
    """Give named data its own label value. Stored specs have it, and a change replaces tasks."""
    option = options.OPTIONS["data_directory"]
    if options.of_service(spec).data_name:
        options.set_option(spec, option, NAMED_DATA)
    elif spec.annotations.labels.get(option.label) == NAMED_DATA:
        options.set_option(spec, option, "")


def followed_user(spec: api.ServiceSpec, others: Iterable[api.ServiceSpec]) -> str | None:
    """Return the user who must own the files of a `data_from` job, or None if there is none."""
    followed = options.of_service(spec).data_from
    if not (followed and images.is_host(spec.task.container.image)):
        return None
    name = split(followed)[0]
    for other in sorted(others, key=lambda item: item.annotations.name != name):
        is_owner = name in (other.annotations.name, base_name(other))
        if is_owner and images.is_host(other.task.container.image):
            return other.task.container.user
    return None


def check_spec(spec: api.ServiceSpec) -> None:
    """Raise InvalidOptionError if the service cannot use the data that it names."""
    values = options.of_service(spec)
    if values.data_name:
        label = options.OPTIONS["data_name"].label
        if services.is_per_node(api.Service(spec=spec)):
            raise options.InvalidOptionError(label, values.data_name, "requires a replicated mode")
        if not images.is_host(spec.task.container.image):
            reason = "requires a host process; use a volume and a constraint for a container"
            raise options.InvalidOptionError(label, values.data_name, reason)
    if not values.data_from:
        return
    if not spec.HasField("replicated_job"):
        reason = "requires the mode replicated-job"
    elif values.pin or split(values.data_from)[0] == spec.annotations.name:
        reason = "must name another service, and cannot be combined with a pin or a data directory"
    else:
        return
    raise options.InvalidOptionError(options.OPTIONS["data_from"].label, values.data_from, reason)
