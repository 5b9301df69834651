"""The state machine for rotating the data key that managers share.

    stable [K1]  ─the leader generates K2─▶  distributing [K1, K2]  ─every member has K2─▶
    re-encrypting [K1, K2]  ─no value uses K1─▶  stable [K2]

During distribution, no value uses K2, and another key can still replace it. During re-encryption,
new values use K2 and the leader rewrites the old ones. A manager keeps every key in the record, and
deletes an old key only after its store has caught up with a record that omits it. Every member can
therefore read every value, whichever manager fails and whenever it fails.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, replace
from enum import Enum
from typing import Self


@dataclass(frozen=True, slots=True)
class KeyRecord:
    """The rotation state. The field names are stored in etcd as JSON keys.

    `ids` lists the key IDs, oldest first. `seals` is the ID of the active key, which encrypts new
    values. `exposed` is set if the newest key may have been on a disk unencrypted.
    """

    ids: tuple[str, ...]
    seals: str
    exposed: bool

    def to_bytes(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        record = json.loads(data)
        return cls(tuple(record["ids"]), record["seals"], record["exposed"])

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
        """The IDs of the keys that stored values may be encrypted with."""
        return frozenset((self.seals,) if self.is_distributing else self.ids)

    def start_rotation(self, key_id: str) -> Self:
        """Return a copy in which `key_id` is being distributed."""
        return replace(self, ids=(self.seals, key_id), exposed=False)

    def abort_rotation(self) -> Self:
        """Return a copy without the key that was being distributed."""
        return replace(self, ids=(self.seals,), exposed=True)

    def mark_exposed(self) -> Self:
        return replace(self, exposed=True)

    def activate_newest(self) -> Self:
        return replace(self, seals=self.newest)

    def finish_rotation(self) -> Self:
        return replace(self, ids=(self.newest,))


class Step(Enum):
    NOTHING = "nothing"
    MARK_EXPOSED = "mark the newest key as exposed"
    DISTRIBUTE = "generate and distribute a key"
    ABORT = "discard the key being distributed"
    ACTIVATE = "encrypt with the new key"
    REENCRYPT = "re-encrypt the remaining values"


def next_step(
    record: KeyRecord,
    local_keys: Collection[str],
    member_keys: Mapping[int, Collection[str]],
    *,
    locked: bool,
) -> Step:
    """Choose the leader's next rotation step.

    `local_keys` has the key IDs in the leader's key file, and `member_keys` those reported by each
    etcd member. `locked` is set if the cluster has autolock enabled.
    """
    if record.is_distributing:
        if not locked or record.newest not in local_keys:  # it may be lost with the old leader
            return Step.ABORT
        is_distributed = all(record.newest in ids for ids in member_keys.values())
        return Step.ACTIVATE if is_distributed else Step.NOTHING
    if not locked and not record.exposed:
        return Step.MARK_EXPOSED
    if record.is_reencrypting:
        return Step.REENCRYPT
    return Step.DISTRIBUTE if locked and record.exposed else Step.NOTHING
