"""The language in which the shapes of Docker's JSON are written down, and its reading both ways.

A shape is a table with a line for each field: Docker's name, where the message has it, and which
kind of value it is. `shown` makes JSON of a message by it, `fill` a message of JSON.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final, Protocol

from swarmd.errors import InvalidArgumentError

JsonObject = dict[str, Any]


class _Null:
    """JSON's null, where a reply has it: None is what a reply leaves out."""


NULL: Final = _Null()


class Codec(Protocol):
    """One kind of value, both ways."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        """The value of that field in JSON; None where a reply has none."""

    def read(self, holder: Any, name: str, given: Any, place: "Location") -> None:
        """Put what JSON has, which is not null, into the field. Raises InvalidArgumentError."""


class Field:
    """A line of a table.

    `kept` fields stand in Docker's replies even if they are 0 or empty. `hidden` ones are not
    among those that swarmctl shows.
    """

    __slots__ = ("hidden", "kept", "kind", "name", "parents", "target")

    def __init__(
        self,
        name: str,
        path: str,
        kind: Codec,
        *,
        kept: bool = False,
        hidden: bool = False,
    ) -> None:
        self.name = name
        *self.parents, self.target = path.split(".")
        self.kind = kind
        self.kept = kept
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

    def warn_unknown(self, given: Mapping[str, Any], known: Collection[str]) -> None:
        """Warn about other fields, unless they are empty: Go clients send every zero value."""
        names = {name.lower() for name in known}
        for name, value in given.items():
            if value and name.lower() not in names:
                self.warnings.append(f"unsupported field {self.path}.{name} is ignored")

    def type_error(self, given: Any, wanted: str) -> InvalidArgumentError:
        """What to raise for a value of another type than the one that is `wanted`."""
        kind = _JSON_TYPES.get(type(given), "null")
        return InvalidArgumentError(
            f"invalid JSON: json: cannot unmarshal {kind} into Go struct field {self.path}"
            f" of type {wanted}"
        )


_JSON_TYPES: Final = {
    bool: "bool",
    dict: "object",
    float: "number",
    int: "number",
    list: "array",
    str: "string",
}


def to_json(table: Table, message: Any, *, whole: bool = False) -> JsonObject:
    """The message in that shape: as Docker's replies have it, or `whole`.

    The whole has every field that swarmctl shows, for its templates; None is what is not set.
    """
    made: JsonObject = {}
    for field in table:
        if whole and field.hidden:
            continue
        holder = message
        for parent in field.parents:
            holder = getattr(holder, parent)
        value = field.kind.show(holder, field.target, kept=field.kept, whole=whole)
        if value is NULL:
            made[field.name] = None
        elif whole or value is not None:
            made[field.name] = value
    return made


def lowercase_keys(given: Any) -> Mapping[str, Any]:
    """An object's values by their names in small letters: in Go, the case does not matter."""
    if not isinstance(given, Mapping):
        return {}
    return {str(name).lower(): value for name, value in given.items()}


def from_json(
    table: Table, message: Any, given: Any, place: Location, handled: Collection[str] = ()
) -> None:
    """Copy JSON values into the message, whatever API version the client uses.

    Fields that are neither in the table nor `handled` by the caller produce a warning.
    Raises InvalidArgumentError.
    """
    if not isinstance(given, Mapping):
        raise place.type_error(given, place.path.rpartition(".")[2])
    place.warn_unknown(given, [*handled, *(field.name for field in table)])
    values = lowercase_keys(given)
    for field in table:
        value = values.get(field.name.lower())
        if value is None:
            continue
        holder = message
        for parent in field.parents:
            holder = getattr(holder, parent)
        field.kind.read(holder, field.target, value, place.child(field.name))
