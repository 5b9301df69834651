"""Field tables, and the functions that use them to convert between protobuf and JSON.

A table has one row per field, with Docker's name for the field, its path in the protobuf message,
and the codec that converts its value.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final, Protocol

from swarmd.errors import InvalidArgumentError

JsonObject = dict[str, Any]


class _Null:
    """An explicit JSON null. A codec returns None instead to omit the field."""


NULL: Final = _Null()


class Codec(Protocol):
    """A converter for one type of field."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        """Return the JSON value of a field, or None to omit it from a response."""

    def decode(self, message: Any, name: str, data: Any, location: "Location") -> None:
        """Set a field from a non-null JSON value. Raises InvalidArgumentError."""


class Field:
    """One row of a table.

    An `always` field appears in API responses even if it is zero or empty. A `hidden` field is
    omitted from the full form that swarmctl shows.
    """

    __slots__ = ("always", "codec", "hidden", "name", "parents", "target")

    def __init__(
        self,
        name: str,
        path: str,
        codec: Codec,
        *,
        always: bool = False,
        hidden: bool = False,
    ) -> None:
        self.name = name
        *self.parents, self.target = path.split(".")
        self.codec = codec
        self.always = always
        self.hidden = hidden


Table = tuple[Field, ...]


class Location:
    """The path of a value in a request body, and the list that collects the request's warnings."""

    __slots__ = ("path", "warnings")

    def __init__(self, warnings: list[str], path: str) -> None:
        self.warnings = warnings
        self.path = path

    def child(self, name: str) -> "Location":
        return Location(self.warnings, f"{self.path}.{name}")

    def warn_unknown(self, data: Mapping[str, Any], known: Collection[str]) -> None:
        """Warn about other fields, unless they are empty: Go clients send every zero value."""
        names = {name.lower() for name in known}
        for name, value in data.items():
            if value and name.lower() not in names:
                self.warnings.append(f"unsupported field {self.path}.{name} is ignored")

    def type_error(self, data: Any, expected: str) -> InvalidArgumentError:
        """Return Docker's error for a value that does not have the `expected` Go type."""
        json_type = _JSON_TYPES.get(type(data), "null")
        return InvalidArgumentError(
            f"invalid JSON: json: cannot unmarshal {json_type} into Go struct field {self.path}"
            f" of type {expected}"
        )


_JSON_TYPES: Final = {
    bool: "bool",
    dict: "object",
    float: "number",
    int: "number",
    list: "array",
    str: "string",
}


def to_json(table: Table, message: Any, *, full: bool = False) -> JsonObject:
    """Convert a message to JSON, omitting unset fields as Docker does.

    With `full`, include every field that is not hidden, and use None for unset fields.
    """
    result: JsonObject = {}
    for field in table:
        if full and field.hidden:
            continue
        owner = message
        for parent in field.parents:
            owner = getattr(owner, parent)
        value = field.codec.encode(owner, field.target, always=field.always, full=full)
        if value is NULL:
            result[field.name] = None
        elif full or value is not None:
            result[field.name] = value
    return result


def lowercase_keys(data: Any) -> Mapping[str, Any]:
    """Return a JSON object with lowercase keys, because Go matches keys case-insensitively."""
    if not isinstance(data, Mapping):
        return {}
    return {str(name).lower(): value for name, value in data.items()}


def from_json(
    table: Table, message: Any, data: Any, location: Location, handled: Collection[str] = ()
) -> None:
    """Copy JSON values into the message, whatever API version the client uses.

    Fields that are neither in the table nor `handled` by the caller produce a warning.
    Raises InvalidArgumentError.
    """
    if not isinstance(data, Mapping):
        raise location.type_error(data, location.path.rpartition(".")[2])
    location.warn_unknown(data, [*handled, *(field.name for field in table)])
    values = lowercase_keys(data)
    for field in table:
        value = values.get(field.name.lower())
        if value is None:
            continue
        owner = message
        for parent in field.parents:
            owner = getattr(owner, parent)
        field.codec.decode(owner, field.target, value, location.child(field.name))
