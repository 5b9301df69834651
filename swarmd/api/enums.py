"""Helpers for protobuf enums."""

from typing import Any, Final, cast

from swarmd import api

ANY_ACTION: Final = cast("api.WatchActionKind.ValueType", 1 | 2 | 4)
"""The watch action mask that matches creations, updates and removals."""


def enum_name(kind: Any, value: int) -> str:
    """Return an enum value's name, or its number if only a newer peer knows it."""
    return str(kind.Name(value)) if value in kind.values() else str(value)
