"""The JSON form of messages, for commands that do not load protobuf.

Unlike in protobuf's own mapping, which is also several times slower, all numbers are numbers, and a
time is a Unix time. Fields with default values and bytes fields are omitted.
"""

from collections.abc import Mapping
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from swarmd.api import times


def encode(message: Message) -> dict[str, Any]:
    return {
        field.name: _encode_value(field, value)
        for field, value in message.ListFields()
        if field.type != FieldDescriptor.TYPE_BYTES
    }


def _encode_value(field: FieldDescriptor, value: Any) -> Any:
    if isinstance(value, (str, int, float)):
        member = field.enum_type and field.enum_type.values_by_number.get(int(value))
        return member.name if member else value
    if isinstance(value, Message):
        return times.seconds(value) if isinstance(value, Timestamp) else encode(value)
    if isinstance(value, Mapping):
        return {key: _encode_value(field, item) for key, item in value.items()}
    return [_encode_value(field, item) for item in value]
