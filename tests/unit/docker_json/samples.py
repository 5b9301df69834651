"""Messages that have a value in each of their fields, made of the protos themselves."""

from typing import Any

from google.protobuf.descriptor import FieldDescriptor

_DEEPEST = 10


def populate(kind: Any, depth: int = 0) -> Any:
    """A message with all fields set; of those that exclude each other, the first."""
    made = kind()
    for number, field in enumerate(made.DESCRIPTOR.fields, 1):
        chosen = field.containing_oneof and made.WhichOneof(field.containing_oneof.name)
        if not chosen and depth < _DEEPEST:
            _set(made, field, number, depth)
    return made


def _set(made: Any, field: FieldDescriptor, number: int, depth: int) -> None:
    held = getattr(made, field.name)
    about = field.message_type
    if about and about.GetOptions().map_entry:
        if about.fields_by_name["value"].type == field.TYPE_STRING:
            held["key"] = f"value {number}"
    elif about and field.is_repeated:
        held.add().CopyFrom(populate(about._concrete_class, depth + 1))
    elif about:
        held.CopyFrom(populate(about._concrete_class, depth + 1))
    elif field.is_repeated:
        held.append(_value(field, number))
    else:
        setattr(made, field.name, _value(field, number))


def _value(field: FieldDescriptor, number: int) -> Any:
    if field.type == field.TYPE_STRING:
        return f"{field.name} <é>"
    if field.type == field.TYPE_BYTES:
        return b"\x00bytes"
    if field.type == field.TYPE_ENUM:
        return field.enum_type.values[-1].number
    return 0.5 if field.type == field.TYPE_FLOAT else number
