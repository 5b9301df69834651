"""Compare versions of swarmd."""

import re

from swarmd.errors import InvalidArgumentError


def parse_version(text: str) -> tuple[int, ...]:
    if not (match := re.match(r"(\d+)\.(\d+)\.(\d+)", text)):  # a package can add a suffix
        raise InvalidArgumentError(f'invalid version "{text}": must have the form 1.2.3')
    return tuple(map(int, match.groups()))


def is_older(version: str, other: str) -> bool:
    """Compare two versions. An unknown one, which is empty, is neither older nor newer."""
    return bool(version and other) and parse_version(version) < parse_version(other)
