"""Generate fully populated sample messages from protobuf descriptors."""

from typing import Any

from google.protobuf.descriptor import FieldDescriptor

_MAX_DEPTH = 10


def populate(message_type: Any, depth: int = 0) -> Any:
    """Return a message with every field set, using the first field of each oneof."""
    message = message_type()
    for number, field in enumerate(message.DESCRIPTOR.fields, 1):
        oneof_is_set = field.containing_oneof and message.WhichOneof(field.containing_oneof.name)
        if not oneof_is_set and depth < _MAX_DEPTH:
            _set_field(message, field, number, depth)
    return message


def _set_field(message: Any, field: FieldDescriptor, number: int, depth: int) -> None:
    value = getattr(message, field.name)
    descriptor = field.message_type
    if descriptor and descriptor.GetOptions().map_entry:
        if descriptor.fields_by_name["value"].type == field.TYPE_STRING:
            value["key"] = f"value {number}"
    elif descriptor and field.is_repeated:
        value.add().CopyFrom(populate(descriptor._concrete_class, depth + 1))
    elif descriptor:
        value.CopyFrom(populate(descriptor._concrete_class, depth + 1))
    elif field.is_repeated:
        value.append(_sample_value(field, number))
    else:
        setattr(message, field.name, _sample_value(field, number))


def _sample_value(field: FieldDescriptor, number: int) -> Any:
    if field.type == field.TYPE_STRING:
        return f"{field.name} <é>"
    if field.type == field.TYPE_BYTES:
        return b"\x00bytes"
    if field.type == field.TYPE_ENUM:
        return field.enum_type.values[-1].number
    return 0.5 if field.type == field.TYPE_FLOAT else number
