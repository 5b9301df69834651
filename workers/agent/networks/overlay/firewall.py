"""Allow overlay traffic through Docker's firewall, which drops packets forwarded to a bridge.

The rules go in DOCKER-USER, the chain that Docker evaluates first and reserves for other programs.
Networks stay isolated from each other, as in Docker: only DNAT traffic and replies may cross
between devices.

The functions in this module block.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from swarmd.system.commands import CommandError, run
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS

_CHAIN: Final = "DOCKER-USER"
_ACCEPT: Final = ("-m", "comment", "--comment", "swarmd", "-j", "ACCEPT")
_STATE: Final = ("-m", "conntrack", "--ctstate")
RULES: Final = (
    ("-i", "sw+", "-m", "physdev", "--physdev-is-bridged", *_ACCEPT),
    ("-o", "sw+", *_STATE, "DNAT", *_ACCEPT),
    ("-i", "sw+", *_STATE, "ESTABLISHED,RELATED", *_ACCEPT),
    # A draining node forwards connections again without changing their destination.
    ("-i", "sw+", "-o", "sw+", "-d", FORWARD_ADDRESS, *_ACCEPT),
)
"""The first rule is for hosts that also filter bridged traffic, such as Kubernetes nodes."""


def install() -> list[Sequence[str]]:
    """Add the missing rules if Docker's chain exists, and return the rules that were added."""
    if not _try_iptables("-n", "-L", _CHAIN):
        return []
    return [
        rule
        for rule in RULES
        if not _try_iptables("-C", _CHAIN, *rule) and _try_iptables("-I", _CHAIN, *rule)
    ]


def remove() -> None:
    """Remove the rules."""
    for rule in _installed_rules():
        _try_iptables("-D", _CHAIN, *rule)


def _installed_rules() -> Iterator[Sequence[str]]:
    return (rule for rule in RULES if _try_iptables("-C", _CHAIN, *rule))


def _try_iptables(*arguments: str) -> bool:
    try:
        run("iptables", "--wait", "5", *arguments)
    except CommandError:
        return False
    return True
