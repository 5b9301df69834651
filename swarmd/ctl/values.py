"""What a flag's text means. Each raises click.BadParameter with a sentence."""

import re
from collections.abc import Collection, Iterable
from decimal import Decimal
from typing import Any, Final

import click
from google.protobuf.duration_pb2 import Duration

from swarmd.api import sizes, times

_PAIR: Final = re.compile(r"\s*[^\s=]+=")
_PLAIN_PAIR: Final = re.compile(r'[^\s="]+=[^="\r\n]*')
_FIELD: Final = re.compile(r'(?:"([^"]*(?:""[^"]*)*)"|([^,]*)),')
_NANO: Final = 10**9
_MOST_NANO: Final = (1 << 63) - 1


class Strings(click.ParamType[tuple[str, ...]]):
    """A list: comma-separated, in CSV's quoting, and the flag may repeat (Go's StringSlice)."""

    name = "strings"

    def convert(
        self,
        value: Any,
        param: click.Parameter | None,  # noqa: ARG002 - click's own signature
        ctx: click.Context | None,  # noqa: ARG002
    ) -> tuple[str, ...]:
        return _fields(value) if isinstance(value, str) else tuple(value)


def _fields(text: str) -> tuple[str, ...]:
    """Python's csv would end a field at a line break, which is a value's own here."""
    if not text:
        return ()
    return tuple(plain or quoted.replace('""', '"') for quoted, plain in _FIELD.findall(f"{text},"))


class PairStrings(Strings):
    """KEY=VALUE: one value, as Docker has it, whatever it holds.

    Scripts written for SwarmKit's client have several in one flag: A=1,B=2 stay two where no piece
    could be anything else, and that is said. A value in double quotes is CSV, as theirs is.
    """

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        if not isinstance(value, str) or value.startswith('"'):
            return super().convert(value, param, ctx)
        found = tuple(value.split(","))
        if len(found) == 1 or not all(map(_PLAIN_PAIR.fullmatch, found)):
            return (value,)
        if ctx is None or not ctx.resilient_parsing:  # that is a shell's completion
            flag = max(param.opts, key=len) if param else "this"
            names = " and ".join(one.partition("=")[0] for one in found)
            click.echo(
                f"{flag} is read as {len(found)} values, {names}; one value with a comma goes into "
                f"double quotes: {flag} '\"KEY=…,…\"'",
                err=True,
            )
        return found


def flatten(lists: Iterable[Iterable[str]]) -> list[str]:
    """The values of a repeated `Strings` flag, in order."""
    return [text for one in lists for text in one]


def parse_pairs(texts: Iterable[str], flag: str) -> dict[str, str]:
    """key=value each; a later key wins."""
    found = {}
    for text in texts:
        key, separator, value = text.partition("=")
        if not separator or not key.strip():
            raise click.BadParameter(f"{text!r} is not KEY=VALUE", param_hint=flag)
        found[key.strip()] = value.strip()
    return found


def parse_options(texts: Iterable[str]) -> dict[str, str]:
    """key=value each, or a key alone; raises BadParameter for one without a key."""
    found = {}
    for text in texts:
        key, _, value = text.partition("=")
        if not key.strip():
            raise click.BadParameter(f"{text!r} is not KEY or KEY=VALUE")
        found[key.strip()] = value
    return found


def is_long_syntax(text: str) -> bool:
    """Docker's long form of a value: key=value,key=value."""
    return _PAIR.match(text) is not None


def parse_long_syntax(text: str, flag: str, fields: Collection[str]) -> list[tuple[str, str]]:
    """Its keys and values, in order; raises BadParameter for a key that is not in `fields`."""
    found = []
    for piece in flatten([Strings().convert(text, None, None)]):
        key, separator, value = (part.strip() for part in piece.partition("="))
        if key.lower() not in fields or not separator:
            known = ", ".join(fields)
            raise click.BadParameter(
                f"{piece!r} in {text!r} is not KEY=VALUE with one of {known}", param_hint=flag
            )
        found.append((key.lower(), value))
    return found


def parse_duration(text: str, flag: str) -> Duration:
    """A duration as Go writes it: 300ms, 5s, 1h30m."""
    try:
        return times.read_duration(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is {error}", param_hint=flag) from error


def parse_bytes(text: str, flag: str) -> int:
    """A size in bytes, as people write it."""
    try:
        return sizes.read_size(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is {error}", param_hint=flag) from error


def parse_nano_cpus(text: str, flag: str) -> int:
    """A number of cores, of at most nine decimal places, in billionths."""
    try:
        nano = Decimal(text) * _NANO
        if nano != int(nano):
            raise click.BadParameter(f"{text!r} has more than nine decimal places", param_hint=flag)
    except (ArithmeticError, ValueError) as error:
        raise click.BadParameter(
            f"{text!r} is not a number of cores such as 0.5", param_hint=flag
        ) from error
    if abs(nano) > _MOST_NANO:
        raise click.BadParameter(f"{text!r} cores are more than any host has", param_hint=flag)
    return int(nano)
