"""Compare tasks or nodes without their status and metadata."""

from typing import TypeVar

from swarmd import api

_Object = TypeVar("_Object", api.Task, api.Node)


def is_same(one: _Object, other: _Object) -> bool:
    """Return whether two objects are equal except for their status and metadata."""
    return _without_status(one) == _without_status(other)


def _without_status(original: _Object) -> _Object:
    copy = type(original)()
    copy.CopyFrom(original)
    copy.ClearField("status")
    copy.ClearField("meta")
    return copy
