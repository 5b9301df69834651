"""The names of data directories, and the states of their moves.

A directory belongs to a replica name, SERVICE.SLOT, so a new service with the same name finds it.
"""

from typing import Final

from swarmd import api
from swarmd.api.protos.data_pb2 import DataMove
from swarmd.api.settings import options
from swarmd.api.settings.option_types import REPLICA_NAME
from swarmd.errors import InvalidArgumentError

KIND: Final = "data"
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
    return name_of(task) if values.data_directory else values.data_from


def check_spec(spec: api.ServiceSpec) -> None:
    """Raise InvalidOptionError if the service cannot use another service's data."""
    values = options.of_service(spec)
    if not values.data_from:
        return
    if not spec.HasField("replicated_job"):
        reason = "requires the mode replicated-job"
    elif values.pin or split(values.data_from)[0] == spec.annotations.name:
        reason = "must name another service, and cannot be combined with a pin or a data directory"
    else:
        return
    raise options.InvalidOptionError(options.OPTIONS["data_from"].label, values.data_from, reason)
