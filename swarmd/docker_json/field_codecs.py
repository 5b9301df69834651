"""The kinds of values in Docker's JSON: how each is written there, and in a message."""

import base64
import binascii
import struct
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

from google.protobuf.timestamp_pb2 import Timestamp

from swarmd.docker_json.enums import EnumNames
from swarmd.docker_json.tables import NULL, Codec, JsonObject, Location, Table, from_json, to_json
from swarmd.errors import InvalidArgumentError

ZERO_TIME: Final = "0001-01-01T00:00:00Z"


class GoTime(str):
    """A time: RFC 3339, as JSON has it; in a template, as Go prints a time."""

    __slots__ = ()

    def __str__(self) -> str:
        stamp = Timestamp()
        stamp.FromJsonString(str.__str__(self))
        second = datetime.fromtimestamp(stamp.seconds, UTC).strftime("%Y-%m-%d %H:%M:%S")
        fraction = f".{stamp.nanos:09d}".rstrip("0").rstrip(".")
        return f"{second}{fraction} +0000 UTC"


def format_time(stamp: Timestamp) -> str:
    """As Docker writes it: without the zeros at its end."""
    text = stamp.ToJsonString()
    return f"{text[:-1].rstrip('0').rstrip('.')}Z" if "." in text else text


class Scalar:
    """A value that JSON and the message write alike: text, a number, a truth."""

    def __init__(self, kind: type, go: str) -> None:
        self._kind = kind
        self._go = go

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        value = getattr(holder, name)
        return value if value or kept or whole else None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if type(given) is not self._kind:
            raise place.type_error(given, self._go)
        if given:  # an empty text, too, would choose the field among those that exclude each other
            set_field(holder, name, given, place)


class _Name(Scalar):
    """A text that need not be there: an empty one is none."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        return getattr(holder, name) or None


def set_field(holder: Any, name: str, value: Any, place: Location) -> None:
    """Set the field; raises InvalidArgumentError for what no message can hold."""
    try:
        setattr(holder, name, value)
    except ValueError as error:
        raise InvalidArgumentError(f"invalid JSON: {place.path}: {error}") from error


class _Ratio:
    """A float of the wire: 0.1 has come as 0.10000000149."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        value = getattr(holder, name)
        return value if whole else _shortest(value)

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if type(given) not in (int, float):
            raise place.type_error(given, "float32")
        set_field(holder, name, given, place)


def _shortest(value: float) -> float:
    """The shortest decimal that is the same float of 32 bits."""
    for digits in range(1, 9):
        found = float(f"{value:.{digits}g}")
        if struct.pack("f", found) == struct.pack("f", value):
            return found if found % 1 else int(found)
    return value


class Bytes:
    """Bytes, written by base64, or as the text that they are."""

    def __init__(self, *, text: bool = False) -> None:
        self._text = text

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        value: bytes = getattr(holder, name)
        if not (value or kept or whole):
            return None
        return value.decode(errors="replace") if self._text else base64.b64encode(value).decode()

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if not isinstance(given, str):
            raise place.type_error(given, "string")
        try:
            value = given.encode() if self._text else base64.b64decode(given, validate=True)
        except (binascii.Error, UnicodeEncodeError) as error:
            raise InvalidArgumentError(f"invalid JSON: {place.path}: {error}") from error
        setattr(holder, name, value)


class _Time:
    """A moment; one that is not `kept` may be unset."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        is_set = holder.HasField(name)
        if whole:
            return GoTime(getattr(holder, name).ToJsonString()) if kept or is_set else None
        if is_set:
            return format_time(getattr(holder, name))
        return ZERO_TIME if kept else None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        raise NotImplementedError("no request has a time")


class _Duration:
    """Nanoseconds; at 0, it is only told where `kept`, and there 0 is another thing than null."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        if not holder.HasField(name):
            return None
        value = getattr(holder, name).ToNanoseconds()
        return value if value or kept or whole else None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if type(given) is not int:
            raise place.type_error(given, "time.Duration")
        if not -(1 << 63) <= given < 1 << 63:
            raise place.type_error(given, "time.Duration")
        getattr(holder, name).FromNanoseconds(given)


class _Wrapped:
    """A value in a message of its own, for which null, 0 and others are different things."""

    def __init__(self, kind: type, go: str) -> None:
        self._kind = kind
        self._go = go

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        return getattr(holder, name).value if holder.HasField(name) else None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if type(given) is not self._kind:
            raise place.type_error(given, self._go)
        set_field(getattr(holder, name), "value", given, place)
        getattr(holder, name).SetInParent()


class EnumName:
    """One of an enum's words."""

    def __init__(self, words: EnumNames) -> None:
        self._words = words

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        return self._words.name(getattr(holder, name)) or (self._words.nothing if whole else None)

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if not isinstance(given, str):
            raise place.type_error(given, "string")
        setattr(holder, name, self._words.value(given, place.path))


class _Texts:
    """A list of texts."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        value = list(getattr(holder, name))
        return value if value or kept or whole else None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if not isinstance(given, list) or not all(isinstance(one, str) for one in given):
            raise place.type_error(given, "[]string")
        getattr(holder, name).extend(given)


class _Pairs:
    """Texts by their names: labels, options."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        value = dict(getattr(holder, name))
        return value if value or kept or whole else None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if not isinstance(given, dict):
            raise place.type_error(given, "map[string]string")
        for key, value in given.items():
            if not isinstance(value, str | None):
                raise place.child(key).type_error(value, "string")
            getattr(holder, name)[key] = value or ""


class Object:
    """A message within the message.

    Where it is not set, a reply leaves it out; unless it is `kept`: then its kept objects are
    there, or `null` is. swarmctl shows one that is `filled` as if it were set, but empty.
    """

    def __init__(self, table: Table, *, filled: bool = False, null: bool = False) -> None:
        self.table = table
        self._filled = filled
        self._null = null

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        if holder.HasField(name) or (whole and self._filled):
            return to_json(self.table, getattr(holder, name), whole=whole)
        if whole or not (kept or self._null):
            return None
        return NULL if self._null else _bare(self.table)

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        message = getattr(holder, name)
        message.SetInParent()
        from_json(self.table, message, given, place)


def _bare(table: Table) -> JsonObject:
    return {
        field.name: _bare(field.kind.table)
        for field in table
        if field.kept and isinstance(field.kind, Object)
    }


class Objects:
    """A list of messages."""

    def __init__(self, table: Table) -> None:
        self._table = table

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        value = [to_json(self._table, one, whole=whole) for one in getattr(holder, name)]
        return value if value or kept or whole else None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if not isinstance(given, list):
            raise place.type_error(given, "array")
        for one in given:
            if one is not None:
                from_json(self._table, getattr(holder, name).add(), one, place)


class Computed:
    """What a function tells of the message; no request has it."""

    def __init__(self, tell: Callable[[Any], Any]) -> None:
        self._tell = tell

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        value = self._tell(holder)
        return value if value or kept or whole else None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:  # noqa: ARG002
        if given:
            place.warnings.append(f"unsupported field {place.path} is ignored")


class WriteOnly:
    """A value that goes in, and never comes out."""

    def __init__(self, kind: Codec) -> None:
        self._kind = kind

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        return None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        self._kind.read(holder, name, given, place)


STRING: Final = Scalar(str, "string")
OPTIONAL_STRING: Final = _Name(str, "string")
INTEGER: Final = Scalar(int, "int64")
BOOL: Final = Scalar(bool, "bool")
RATIO: Final = _Ratio()
BASE64: Final = Bytes()
UTF8: Final = Bytes(text=True)
TIME: Final = _Time()
DURATION: Final = _Duration()
OPTIONAL_BOOL: Final = _Wrapped(bool, "bool")
OPTIONAL_INTEGER: Final = _Wrapped(int, "int64")
STRINGS: Final = _Texts()
STRING_MAP: Final = _Pairs()
