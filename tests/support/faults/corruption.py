"""Set random fields of a protobuf message to values that no validation would accept."""

import math
from random import Random
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from swarmd.rules import labels
from swarmd.rules.settings import options

_TEXTS = [
    "",
    "\0",
    "w\0",
    "a\nb",
    "\x1b[2J",
    "-1",
    "nan",
    "1e999",
    "9" * 5000,
    "²",
    "x/y",
    ":",
    "{{",
]
_TEXTS += ["10.0.0.300/8", "10.0.0.1/8", "::1%x; y", "0.0.0.0/0"]
_INTERNAL_LABELS = [
    value for name, value in vars(labels).items() if name.isupper() and isinstance(value, str)
]
_KEYS = [*_INTERNAL_LABELS, *options.BY_LABEL]
_VALUES: dict[int, list[Any]] = {
    FieldDescriptor.CPPTYPE_STRING: _TEXTS,
    FieldDescriptor.CPPTYPE_BOOL: [True, False],
    FieldDescriptor.CPPTYPE_ENUM: [-1, 0, 1, 2, 99],
    FieldDescriptor.CPPTYPE_INT32: [-(2**31), -1, 0, 2**31 - 1],
    FieldDescriptor.CPPTYPE_INT64: [-(2**63), -1, 0, 2**63 - 1],
    FieldDescriptor.CPPTYPE_UINT32: [0, 70_000, 2**32 - 1],
    FieldDescriptor.CPPTYPE_UINT64: [0, 2**64 - 1],
    FieldDescriptor.CPPTYPE_FLOAT: [-1.0, math.nan, math.inf],
    FieldDescriptor.CPPTYPE_DOUBLE: [-1.0, math.nan, math.inf],
}
_KEPT = frozenset({"id", "meta"})  # the store maintains them


def corrupt(message: Message, rng: Random) -> None:
    """Change one field, preferring those that are set."""
    fields = [field for field, _ in message.ListFields()] * 4 + list(message.DESCRIPTOR.fields)
    if not (fields := [field for field in fields if field.name not in _KEPT]):
        return
    field = rng.choice(fields)
    value = getattr(message, field.name)
    if field.message_type and field.message_type.GetOptions().map_entry:
        key = rng.choice([*sorted(value), rng.choice(_KEYS), rng.choice(_KEYS), rng.choice(_TEXTS)])
        entry = field.message_type.fields_by_name["value"]
        if entry.message_type:
            corrupt(value[key], rng)
        else:
            value[key] = _scalar(entry, rng)
    elif field.message_type and field.is_repeated:
        corrupt(rng.choice(value) if value and rng.random() < 0.7 else value.add(), rng)
    elif field.message_type:
        corrupt(value, rng)
    elif field.is_repeated:
        value.append(_scalar(field, rng))
    else:
        setattr(message, field.name, _scalar(field, rng))


def _scalar(field: FieldDescriptor, rng: Random) -> Any:
    value = rng.choice(_VALUES[field.cpp_type])
    return value.encode() if field.type == FieldDescriptor.TYPE_BYTES else value
