"""The host load and certificate validity that an agent reports with each heartbeat.

They are sent as gRPC metadata, which other managers such as Docker Engine ignore. This needs no
negotiation, extra calls or store writes.
"""

from collections.abc import Iterable
from operator import le
from typing import Any, Final, NamedTuple

from swarmd.api import times

_KEY: Final = "swarmd-vitals"  # followers forward swarmd-* keys to the leader


class Vitals(NamedTuple):
    """Host-wide usage across all CPUs, and the certificate's validity in Unix time."""

    cpu_percent: int
    memory_bytes: int
    certified_from: int
    certified_until: int


_MAXIMUM: Final = Vitals(100, (1 << 63) - 1, times.LATEST, times.LATEST)


def to_metadata(vitals: Vitals) -> tuple[str, str]:
    """Encode the vitals as a metadata entry."""
    return _KEY, " ".join(map(str, vitals))


def from_metadata(metadata: Iterable[Any] | None) -> Vitals | None:
    """Decode the vitals of a heartbeat, or return None if they are missing or invalid."""
    text = str(next((value for key, value in metadata or () if key == _KEY), ""))
    values = text.split(" ")
    if len(text) > len(to_metadata(_MAXIMUM)[1]) or not all(value.isdecimal() for value in values):
        return None
    numbers = [int(value) for value in values]
    return (
        Vitals(*numbers)
        if len(values) == len(_MAXIMUM) and all(map(le, numbers, _MAXIMUM))
        else None
    )
