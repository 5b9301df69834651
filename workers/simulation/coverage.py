"""Counts of how often each invariant is evaluated, and how often an exemption skips it."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextvars import ContextVar
from typing import Final

Coverage = Counter[tuple[str, str]]
"""Counts by invariant and reason for the exemption. Evaluations have an empty reason."""
CURRENT: Final[ContextVar[Coverage]] = ContextVar("coverage")


def evaluate(*invariants: str) -> None:
    """Count a case to which the invariants are applied."""
    for invariant in invariants:
        CURRENT.get()[invariant, ""] += 1


def exempt(invariant: str, reason: str) -> None:
    """Count a case that is skipped."""
    CURRENT.get()[invariant, reason] += 1


def applies(invariant: str, exemptions: Mapping[str, object]) -> bool:
    """Count a case, and return whether none of the exemptions, given by reason, is true."""
    reason = next((reason for reason, is_met in exemptions.items() if is_met), "")
    exempt(invariant, reason)
    return not reason


def format_table(counts: Coverage, invariants: Iterable[str]) -> Iterator[str]:
    """Yield a header, and a line for each invariant."""
    yield f"{'INVARIANT':<14} {'EVALUATED':>10} {'EXEMPTED':>9}  EXEMPTIONS"
    for name in invariants:
        reasons = {why: count for (key, why), count in counts.most_common() if key == name and why}
        details = ", ".join(f"{reason} ({count})" for reason, count in reasons.items())
        yield f"{name:<14} {counts[name, '']:>10} {sum(reasons.values()):>9}  {details}".rstrip()
