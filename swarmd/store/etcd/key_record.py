"""Which data keys encrypt the managers' values, and how far a rotation has come (pure).

    settled [K1]  ─the leader makes K2─▶  handed out [K1, K2]  ─every member holds K2─▶
    resealing [K1, K2]  ─nothing is under K1 any more─▶  settled [K2]

Handed out: no value uses K2 yet, and another key may still replace it. Resealing: new values use
K2, and the leader encrypts the old ones again. A manager holds all keys that the record names, and
drops an old one only when its store has caught up with a record without it. So every member can
always read every value, whichever manager is lost, at any moment.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, replace
from enum import Enum
from typing import Self


@dataclass(frozen=True, slots=True)
class KeyRecord:
    """Ids of keys, the oldest first; what is written is under `seals`, which is one of them.

    `exposed`: the newest of them lay on a disk in the clear, or may have.
    """

    ids: tuple[str, ...]
    seals: str
    exposed: bool

    def to_bytes(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        found = json.loads(data)
        return cls(tuple(found["ids"]), found["seals"], found["exposed"])

    @property
    def newest(self) -> str:
        return self.ids[-1]

    @property
    def is_distributing(self) -> bool:
        return self.seals != self.newest

    @property
    def is_reencrypting(self) -> bool:
        return len(self.ids) > 1 and not self.is_distributing

    @property
    def ids_in_use(self) -> frozenset[str]:
        """The keys that values may be under."""
        return frozenset((self.seals,) if self.is_distributing else self.ids)

    def start_rotation(self, key_id: str) -> Self:
        """A copy with `key_id` as the key that is being distributed."""
        return replace(self, ids=(self.seals, key_id), exposed=False)

    def abort_rotation(self) -> Self:
        """What was handed out is not to be used."""
        return replace(self, ids=(self.seals,), exposed=True)

    def mark_exposed(self) -> Self:
        return replace(self, exposed=True)

    def activate_newest(self) -> Self:
        return replace(self, seals=self.newest)

    def finish_rotation(self) -> Self:
        return replace(self, ids=(self.newest,))


class Step(Enum):
    NOTHING = "nothing"
    MARK_EXPOSED = "the newest key is in the clear"
    DISTRIBUTE = "make a key"
    ABORT = "give up the key that was handed out"
    ACTIVATE = "seal under the new key"
    REENCRYPT = "seal the rest anew"


def next_step(
    record: KeyRecord, own: Collection[str], held: Mapping[int, Collection[str]], *, locked: bool
) -> Step:
    """The leader's.

    `own`: the keys in its file. `held`: for each member, by etcd's number, those that it is known
    to hold. `locked`: the managers' key files are sealed, as the cluster has it.
    """
    if record.is_distributing:
        if not locked or record.newest not in own:  # the leader that made it may be gone with it
            return Step.ABORT
        everywhere = all(record.newest in ids for ids in held.values())
        return Step.ACTIVATE if everywhere else Step.NOTHING
    if not locked and not record.exposed:
        return Step.MARK_EXPOSED
    if record.is_reencrypting:
        return Step.REENCRYPT
    return Step.DISTRIBUTE if locked and record.exposed else Step.NOTHING
