"""Parsers for flag values. They raise `click.BadParameter` for invalid input."""

import re
from collections.abc import Collection, Iterable
from decimal import Decimal
from typing import Any, Final

import click
from google.protobuf.duration_pb2 import Duration

from swarmd import api
from swarmd.api import times
from swarmd.rules import sizes

_PAIR: Final = re.compile(r"\s*[^\s=]+=")
_PLAIN_PAIR: Final = re.compile(r'[^\s="]+=[^="\r\n]*')
_FIELD: Final = re.compile(r'(?:"([^"]*(?:""[^"]*)*)"|([^,]*)),')
_NANO: Final = 10**9
_MAX_NANO_CPUS: Final = (1 << 63) - 1


class Strings(click.ParamType[tuple[str, ...]]):
    """A comma-separated list with CSV quoting, equivalent to pflag's StringSlice in Go."""

    name = "strings"

    def convert(
        self,
        value: Any,
        param: click.Parameter | None,  # noqa: ARG002 - required by Click
        ctx: click.Context | None,  # noqa: ARG002
    ) -> tuple[str, ...]:
        return _split_csv(value) if isinstance(value, str) else tuple(value)


def _split_csv(text: str) -> tuple[str, ...]:
    """Split CSV fields. Unlike the csv module, treat a line break as part of the value."""
    if not text:
        return ()
    return tuple(plain or quoted.replace('""', '"') for quoted, plain in _FIELD.findall(f"{text},"))


class WholeString(Strings):
    """One value, whose commas are part of it. Input that starts with a double quote is CSV."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        if not isinstance(value, str) or value.startswith('"'):
            return super().convert(value, param, ctx)
        return (value,)


class PairStrings(Strings):
    """A KEY=VALUE pair whose value may contain commas, as in the Docker CLI.

    Scripts written for SwarmKit's client pass several pairs in one flag. `A=1,B=2` is therefore
    split, with a notice, if every part is a plain pair. Input that starts with a double quote is
    parsed as CSV, as in SwarmKit.
    """

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        if not isinstance(value, str) or value.startswith('"'):
            return super().convert(value, param, ctx)
        pairs = tuple(value.split(","))
        if len(pairs) == 1 or not all(map(_PLAIN_PAIR.fullmatch, pairs)):
            return (value,)
        if ctx is None or not ctx.resilient_parsing:  # stay silent during shell completion
            flag = max(param.opts, key=len) if param else "this"
            names = " and ".join(pair.partition("=")[0] for pair in pairs)
            click.echo(
                f"{flag} is read as {len(pairs)} values, {names}; to keep a comma in a value, use "
                f"double quotes: {flag} '\"KEY=…,…\"'",
                err=True,
            )
        return pairs


def flatten(lists: Iterable[Iterable[str]]) -> list[str]:
    """Return all values of a repeated `Strings` flag, in order."""
    return [text for values in lists for text in values]


def parse_pairs(texts: Iterable[str], flag: str) -> dict[str, str]:
    """Parse KEY=VALUE pairs. If a key is repeated, the last value wins."""
    pairs = {}
    for text in texts:
        key, separator, value = text.partition("=")
        if not separator or not key.strip():
            raise click.BadParameter(f"{text!r} is not KEY=VALUE", param_hint=flag)
        pairs[key.strip()] = value.strip()
    return pairs


def parse_options(texts: Iterable[str]) -> dict[str, str]:
    """Parse KEY[=VALUE] pairs. A missing value is an empty string."""
    pairs = {}
    for text in texts:
        key, _, value = text.partition("=")
        if not key.strip():
            raise click.BadParameter(f"{text!r} is not KEY or KEY=VALUE")
        pairs[key.strip()] = value
    return pairs


def is_long_syntax(text: str) -> bool:
    """Return whether a value uses Docker's long syntax, `key=value,key=value`."""
    return _PAIR.match(text) is not None


def parse_long_syntax(text: str, flag: str, fields: Collection[str]) -> list[tuple[str, str]]:
    """Parse the long syntax into ordered pairs, rejecting keys that are not in `fields`."""
    pairs = []
    for field in flatten([Strings().convert(text, None, None)]):
        key, separator, value = (part.strip() for part in field.partition("="))
        if key.lower() not in fields or not separator:
            known = ", ".join(fields)
            raise click.BadParameter(
                f"{field!r} in {text!r} is not KEY=VALUE with a valid key ({known})",
                param_hint=flag,
            )
        pairs.append((key.lower(), value))
    return pairs


def parse_duration(text: str, flag: str) -> Duration:
    """Parse a Go duration such as 300ms, 5s or 1h30m."""
    try:
        return times.read_duration(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is {error}", param_hint=flag) from error


def parse_bytes(text: str, flag: str) -> int:
    """Parse a size such as 512m into bytes."""
    try:
        return sizes.read_size(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is {error}", param_hint=flag) from error


def parse_nano_cpus(text: str, flag: str) -> int:
    """Parse a CPU count with at most nine decimal places into billionths of a CPU."""
    try:
        nano = Decimal(text) * _NANO
        if nano != int(nano):
            raise click.BadParameter(f"{text!r} has more than nine decimal places", param_hint=flag)
    except (ArithmeticError, ValueError) as error:
        raise click.BadParameter(
            f"{text!r} is not a number of cores such as 0.5", param_hint=flag
        ) from error
    if abs(nano) > _MAX_NANO_CPUS:
        raise click.BadParameter(f"CPU count {text!r} is out of range", param_hint=flag)
    return int(nano)


def parse_tmpfs(text: str) -> api.Mount:
    """Parse `target[:size=64m,mode=1777,ro,noexec]`, or raise BadParameter."""
    target, _, options = text.partition(":")
    if not target.startswith("/"):
        raise click.BadParameter(
            f"{text!r} does not start with an absolute path", param_hint="--tmpfs"
        )
    mount = api.Mount(type=api.Mount.Type.TMPFS, target=target)
    others = {}
    for option in filter(None, options.split(",")):
        name, _, value = option.partition("=")
        if name == "size":
            mount.tmpfs_options.size_bytes = parse_bytes(value, "--tmpfs")
        elif name == "mode" and re.fullmatch("[0-7]{1,4}", value):
            mount.tmpfs_options.mode = int(value, 8)
        elif option in ("ro", "rw"):
            mount.readonly = option == "ro"
        elif option in ("exec", "noexec"):
            others["exec"] = option
        elif re.fullmatch("(uid|gid|nr_inodes)=[0-9]+", option):
            others[name] = option
        elif option not in ("nosuid", "nodev"):  # These always apply.
            raise click.BadParameter(f"{option!r} is not a tmpfs option", param_hint="--tmpfs")
    if others:
        mount.tmpfs_options.options = ",".join(others.values())
    return mount
