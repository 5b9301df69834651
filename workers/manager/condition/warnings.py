"""What an operator should see to before it does harm, in a sentence each (pure).

A service that fails is not among these: its own lists say so.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmd.api.protos.condition_pb2 import Warning as Told
from swarmd.api.words import counted

LAG_SECONDS: Final = 5.0
"""From here on a manager counts as behind. It is some milliseconds as a rule."""
OVERDUE_FRACTION: Final = 0.9
"""Nodes renew within 80 % of their certificate's life: after this part, something keeps them."""
BACKUP_SECONDS: Final = 7 * 86400.0
ROOT_SECONDS: Final = 180 * 86400.0
_MOST_NAMED: Final = 3


@dataclass(frozen=True, slots=True)
class Validity:
    """From when to when a certificate is valid."""

    not_before: float
    not_after: float

    def is_overdue(self, now: float) -> bool:
        return now > self.not_before + OVERDUE_FRACTION * (self.not_after - self.not_before)


@dataclass(frozen=True, slots=True)
class ClusterState:
    """What the warnings are drawn from; nodes are named by their hosts."""

    managers: int
    created: float
    """When the cluster began."""
    last_backup: float | None
    root: Validity | None
    lags: Mapping[str, float] = field(default_factory=dict)
    certificates: Mapping[str, Validity] = field(default_factory=dict)


def build_warnings(facts: ClusterState, now: float) -> Sequence[Told]:
    """The most urgent first."""
    return [Told(sentence=sentence, command=command) for sentence, command in _found(facts, now)]


def _found(facts: ClusterState, now: float) -> Iterator[tuple[str, str]]:
    late = {name: one.not_after for name, one in facts.certificates.items() if one.is_overdue(now)}
    for name in sorted(late, key=lambda name: late[name])[:_MOST_NAMED]:
        yield _certificate(name, late[name] - now)
    if len(late) > _MOST_NAMED:
        more = counted(len(late) - _MOST_NAMED, "more certificate")
        yield f"{more} of nodes were not renewed in time", "swarmctl node ls"
    for name, seconds in facts.lags.items():
        if seconds >= LAG_SECONDS:
            sentence = (
                f"manager {name} is {seconds:.0f} s behind the leader; to see why, on its host"
            )
            yield sentence, "swarmd status"
    if facts.root is not None and facts.root.not_after - now < ROOT_SECONDS:
        yield f"the root CA's certificate {_end(facts.root.not_after - now)}", "swarmctl ca rotate"
    since = facts.created if facts.last_backup is None else facts.last_backup
    if facts.managers > 1 and now - since > BACKUP_SECONDS:
        days = int((now - since) // 86400)
        never = "there is no backup of this cluster"
        last = f"the last backup is {days} days old"
        yield never if facts.last_backup is None else last, "swarmctl backup cluster.backup"


def _certificate(name: str, left: float) -> tuple[str, str]:
    if left <= 0:
        return (
            f"the certificate of {name} {_end(left)}: it has to join again, there",
            "swarmd start --join-addr MANAGER --join-token-file FILE",
        )
    sentence = f"the certificate of {name} {_end(left)}, and was not renewed in time"
    return sentence, f"swarmctl node inspect {name}"


def _end(left: float) -> str:
    if left <= 0:
        return "has ended"
    days, hours = int(left // 86400), int(left // 3600)
    return f"ends in {counted(days, 'day') if days > 1 else counted(hours, 'hour')}"
