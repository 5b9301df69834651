"""SwarmKit's API objects, and helper functions that inspect them.

`api.Task`, `api.TaskState` and `api.CreateServiceRequest` are examples of the messages and enums of
the protobuf package docker.swarmkit.v1. Never modify a message that came from the store: copy it
first.

Objects and control API messages are imported eagerly. Messages that nodes exchange are imported on
first use, because most swarmctl commands do not need them.
"""

import importlib
from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf import message
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper

from swarmd.api.protos.control_pb2 import *
from swarmd.api.protos.objects_pb2 import *
from swarmd.api.protos.specs_pb2 import *
from swarmd.api.protos.types_pb2 import *

TYPE_CHECKING = False
if TYPE_CHECKING:
    from swarmd.api.protos.ca_pb2 import *
    from swarmd.api.protos.dispatcher_pb2 import *
    from swarmd.api.protos.health_pb2 import *
    from swarmd.api.protos.logbroker_pb2 import *
    from swarmd.api.protos.raft_pb2 import *
    from swarmd.api.protos.resource_pb2 import *
    from swarmd.api.protos.snapshot_pb2 import *
    from swarmd.api.protos.watch_pb2 import *

_LAZY_PROTOS = ("logbroker", "dispatcher", "ca", "watch", "health", "resource", "raft", "snapshot")


def __getattr__(name: str) -> Any:
    """Import a message or enum on first use. Lowercase names are submodules."""
    if name[:1].isupper():
        for file in _LAZY_PROTOS:
            namespace = vars(importlib.import_module(f"swarmd.api.protos.{file}_pb2"))
            if name in namespace:
                _cache_enum_members([namespace[name]])
                globals()[name] = namespace[name]
                return namespace[name]
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def _cache_enum_members(values: Iterable[Any]) -> None:
    """Store enum members as plain attributes.

    Protobuf's dynamic lookup is ten times slower, and the manager reads several members per task.
    """
    for enum in _find_enums(values):
        vars(enum).update(enum.items())


def _find_enums(values: Iterable[Any]) -> Iterator[Any]:
    """Yield the enums among the values, including those nested in messages."""
    for value in values:
        if isinstance(value, EnumTypeWrapper):
            yield value
        elif isinstance(value, type) and issubclass(value, message.Message):
            nested = (*value.DESCRIPTOR.enum_types_by_name, *value.DESCRIPTOR.nested_types_by_name)
            yield from _find_enums(getattr(value, name) for name in nested)


_cache_enum_members(list(globals().values()))
