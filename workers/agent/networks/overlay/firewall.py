"""Docker's firewall rules drop what comes to a bridge from elsewhere: ours let through what is due.

They stand in DOCKER-USER, the chain that Docker leaves to others and reads first. Networks stay
apart from each other, as Docker keeps its own: only what was sent on to a task (DNAT) and answers
pass from one device to another.
"""

import subprocess
from collections.abc import Iterator, Sequence
from typing import Final

_CHAIN: Final = "DOCKER-USER"
_WAIT: Final = ("iptables", "--wait", "5")
_SECONDS: Final = 20.0
_OUR: Final = ("-m", "comment", "--comment", "swarmd", "-j", "ACCEPT")
_STATE: Final = ("-m", "conntrack", "--ctstate")
RULES: Final = (
    ("-i", "sw+", "-m", "physdev", "--physdev-is-bridged", *_OUR),
    ("-o", "sw+", *_STATE, "DNAT", *_OUR),
    ("-i", "sw+", *_STATE, "ESTABLISHED,RELATED", *_OUR),
)
"""The first is for hosts that filter within bridges too, as those of Kubernetes."""


def install() -> list[Sequence[str]]:
    """Add those that are missing, where Docker has its chain; which these were. Blocks."""
    if not _works("-n", "-L", _CHAIN):
        return []
    return [one for one in RULES if not _works("-C", _CHAIN, *one) and _works("-I", _CHAIN, *one)]


def remove() -> None:
    """Blocks."""
    for one in _present():
        _works("-D", _CHAIN, *one)


def _present() -> Iterator[Sequence[str]]:
    return (one for one in RULES if _works("-C", _CHAIN, *one))


def _works(*words: str) -> bool:
    try:
        done = subprocess.run(  # noqa: S603  our own words
            [*_WAIT, *words], capture_output=True, timeout=_SECONDS, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return False
    return done.returncode == 0
