"""Codecs that convert individual fields between protobuf and Docker's JSON."""

import base64
import binascii
import struct
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

from google.protobuf.timestamp_pb2 import Timestamp

from swarmd.errors import InvalidArgumentError
from swarmd.features.docker_json.enums import EnumNames
from swarmd.features.docker_json.tables import (
    NULL,
    Codec,
    JsonObject,
    Location,
    Table,
    from_json,
    to_json,
)

ZERO_TIME: Final = "0001-01-01T00:00:00Z"


class GoTime(str):
    """A timestamp that is RFC 3339 in JSON and uses Go's default time format in templates."""

    __slots__ = ()

    def __str__(self) -> str:
        stamp = Timestamp()
        stamp.FromJsonString(str.__str__(self))
        second = datetime.fromtimestamp(stamp.seconds, UTC).strftime("%Y-%m-%d %H:%M:%S")
        fraction = f".{stamp.nanos:09d}".rstrip("0").rstrip(".")
        return f"{second}{fraction} +0000 UTC"


def format_time(stamp: Timestamp) -> str:
    """Format a timestamp as Docker does: RFC 3339 without trailing zeros."""
    text = stamp.ToJsonString()
    return f"{text[:-1].rstrip('0').rstrip('.')}Z" if "." in text else text


class Scalar:
    """A string, integer or boolean that needs no conversion."""

    def __init__(self, python_type: type, go_type: str) -> None:
        self._type = python_type
        self._go_type = go_type

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        value = getattr(message, name)
        return value if value or always or full else None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if type(data) is not self._type:
            raise location.type_error(data, self._go_type)
        if data:  # assigning even an empty value would select this field in a oneof
            set_field(message, name, data, location)


class _OptionalString(Scalar):
    """A string that counts as unset if it is empty."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        return getattr(message, name) or None


def set_field(message: Any, name: str, value: Any, location: Location) -> None:
    """Set a field. Raises InvalidArgumentError if protobuf rejects the value."""
    try:
        setattr(message, name, value)
    except ValueError as error:
        raise InvalidArgumentError(f"invalid JSON: {location.path}: {error}") from error


class _Ratio:
    """A 32-bit float, rounded in responses so that 0.1 does not appear as 0.10000000149."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        value = getattr(message, name)
        return value if full else _shortest_float32(value)

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if type(data) not in (int, float):
            raise location.type_error(data, "float32")
        set_field(message, name, data, location)


def _shortest_float32(value: float) -> float:
    """Return the shortest decimal that maps to the same 32-bit float."""
    for digits in range(1, 9):
        rounded = float(f"{value:.{digits}g}")
        if struct.pack("f", rounded) == struct.pack("f", value):
            return rounded if rounded % 1 else int(rounded)
    return value


class Bytes:
    """A bytes field, encoded as base64 or as UTF-8 text."""

    def __init__(self, *, text: bool = False) -> None:
        self._text = text

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        value: bytes = getattr(message, name)
        if not (value or always or full):
            return None
        return value.decode(errors="replace") if self._text else base64.b64encode(value).decode()

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if not isinstance(data, str):
            raise location.type_error(data, "string")
        try:
            value = data.encode() if self._text else base64.b64decode(data, validate=True)
        except (binascii.Error, UnicodeEncodeError) as error:
            raise InvalidArgumentError(f"invalid JSON: {location.path}: {error}") from error
        setattr(message, name, value)


class _Time:
    """A read-only timestamp."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        is_set = message.HasField(name)
        if full:
            return GoTime(getattr(message, name).ToJsonString()) if always or is_set else None
        if is_set:
            return format_time(getattr(message, name))
        return ZERO_TIME if always else None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        raise NotImplementedError("requests never contain timestamps")


class _Duration:
    """A duration in nanoseconds. In an `always` field, 0 is included and differs from unset."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        if not message.HasField(name):
            return None
        value = getattr(message, name).ToNanoseconds()
        return value if value or always or full else None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if type(data) is not int:
            raise location.type_error(data, "time.Duration")
        if not -(1 << 63) <= data < 1 << 63:
            raise location.type_error(data, "time.Duration")
        getattr(message, name).FromNanoseconds(data)


class _Wrapped:
    """A protobuf wrapper type, which distinguishes the zero value from null."""

    def __init__(self, python_type: type, go_type: str) -> None:
        self._type = python_type
        self._go_type = go_type

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        return getattr(message, name).value if message.HasField(name) else None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if type(data) is not self._type:
            raise location.type_error(data, self._go_type)
        set_field(getattr(message, name), "value", data, location)
        getattr(message, name).SetInParent()


class EnumName:
    """An enum value, represented by its name."""

    def __init__(self, names: EnumNames) -> None:
        self._names = names

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        return self._names.name(getattr(message, name)) or (
            self._names.placeholder if full else None
        )

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if not isinstance(data, str):
            raise location.type_error(data, "string")
        setattr(message, name, self._names.value(data, location.path))


class _Strings:
    """A list of strings."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        value = list(getattr(message, name))
        return value if value or always or full else None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if not isinstance(data, list) or not all(isinstance(item, str) for item in data):
            raise location.type_error(data, "[]string")
        getattr(message, name).extend(data)


class _StringMap:
    """A string-to-string map, such as labels or driver options."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        value = dict(getattr(message, name))
        return value if value or always or full else None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if not isinstance(data, dict):
            raise location.type_error(data, "map[string]string")
        for key, value in data.items():
            if not isinstance(value, str | None):
                raise location.child(key).type_error(value, "string")
            getattr(message, name)[key] = value or ""


class Object:
    """A nested message.

    Responses omit an unset message by default. With `null` it appears as null, and in an `always`
    field it appears as an object that contains only its own `always` objects. With `expand`, the
    full form shows an unset message as if it were set but empty.
    """

    def __init__(self, table: Table, *, expand: bool = False, null: bool = False) -> None:
        self.table = table
        self._expand = expand
        self._null = null

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        if message.HasField(name) or (full and self._expand):
            return to_json(self.table, getattr(message, name), full=full)
        if full or not (always or self._null):
            return None
        return NULL if self._null else _empty_object(self.table)

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        nested = getattr(message, name)
        nested.SetInParent()
        from_json(self.table, nested, data, location)


def _empty_object(table: Table) -> JsonObject:
    return {
        field.name: _empty_object(field.codec.table)
        for field in table
        if field.always and isinstance(field.codec, Object)
    }


class Objects:
    """A list of messages."""

    def __init__(self, table: Table) -> None:
        self._table = table

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        value = [to_json(self._table, item, full=full) for item in getattr(message, name)]
        return value if value or always or full else None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if not isinstance(data, list):
            raise location.type_error(data, "array")
        for item in data:
            if item is not None:
                from_json(self._table, getattr(message, name).add(), item, location)


class Computed:
    """A read-only value that a function derives from the message."""

    def __init__(self, compute: Callable[[Any], Any]) -> None:
        self._compute = compute

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        value = self._compute(message)
        return value if value or always or full else None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:  # noqa: ARG002
        if data:
            location.warnings.append(f"unsupported field {location.path} is ignored")


class WriteOnly:
    """A value that is accepted in requests but never returned, such as secret data."""

    def __init__(self, codec: Codec) -> None:
        self._codec = codec

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        return None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        self._codec.decode(message, name, data, location)


STRING: Final = Scalar(str, "string")
OPTIONAL_STRING: Final = _OptionalString(str, "string")
INTEGER: Final = Scalar(int, "int64")
BOOL: Final = Scalar(bool, "bool")
RATIO: Final = _Ratio()
BASE64: Final = Bytes()
UTF8: Final = Bytes(text=True)
TIME: Final = _Time()
DURATION: Final = _Duration()
OPTIONAL_BOOL: Final = _Wrapped(bool, "bool")
OPTIONAL_INTEGER: Final = _Wrapped(int, "int64")
STRINGS: Final = _Strings()
STRING_MAP: Final = _StringMap()
