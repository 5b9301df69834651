"""What an agent says with each heartbeat: its host's load, and how long its certificate is valid.

It is metadata of that call. Managers that do not know it, such as Docker Engine's, ignore it. So no
node has to ask first, and nothing is sent or stored for it alone.
"""

from collections.abc import Iterable
from operator import le
from typing import Any, Final, NamedTuple

_KEY: Final = "swarmd-vitals"  # a manager passes such keys on to the leader


class Vitals(NamedTuple):
    """Use is of the whole host, and `cpu_percent` of all its CPUs together; times are Unix's."""

    cpu_percent: int
    memory_bytes: int
    certified_from: int
    certified_until: int


_MOST: Final = Vitals(100, (1 << 63) - 1, 1 << 40, 1 << 40)


def to_metadata(vitals: Vitals) -> tuple[str, str]:
    """The metadata that says it."""
    return _KEY, " ".join(map(str, vitals))


def from_metadata(metadata: Iterable[Any] | None) -> Vitals | None:
    """What a heartbeat says; None where it says nothing, or nothing that can be."""
    text = str(next((value for key, value in metadata or () if key == _KEY), ""))
    words = text.split(" ")
    if len(text) > len(to_metadata(_MOST)[1]) or not all(word.isdecimal() for word in words):
        return None
    numbers = [int(word) for word in words]
    return Vitals(*numbers) if len(words) == len(_MOST) and all(map(le, numbers, _MOST)) else None
