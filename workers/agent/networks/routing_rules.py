"""Keep swarmd's policy routing rules ahead of those of other programs, such as VPN clients.

A rule that is added without a priority, as by wg-quick, goes just before the first existing one.
No fixed priority is therefore always early enough, except 0, which would reverse the order of such
rules. Instead, swarmd's rules move when another one gets ahead of them.

The rules can be recognized by their selectors, so no state is stored.
"""

import enum
from collections.abc import Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Network
from typing import Any, Final

from swarmd.system.commands import run_async, run_json
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS, MARK, MARK_MASK, REPLY_BIT

_PRIORITY: Final = 100
_PROTOCOL: Final = "kernel"  # systemd-networkd deletes unknown rules with any other protocol
_MAIN: Final = "lookup main suppress_prefixlength 1"
Rule = Mapping[str, Any]


class Group(enum.IntEnum):
    """The rules that one component maintains, in the order of their priorities."""

    MARKS = 0
    SUBNETS = 1


def for_marks(marks: Iterable[int]) -> set[str]:
    """Return the rules that route each node's packets with the table of the same number."""
    return {_mark_rule(value) for mark in marks for value in (mark, mark & ~REPLY_BIT)}


def for_subnets(subnets: Iterable[IPv4Network]) -> set[str]:
    """Return the rules that keep overlay traffic out of a VPN's default or wider route."""
    return {f"to {subnet} {_MAIN}" for subnet in subnets}


async def install(group: Group, desired: Collection[str]) -> None:
    """Make `desired` the only rules of the group. Raises CommandError."""
    rules = await run_json("ip", "-4", "-details", "-json", "rule", "show")
    if commands := plan(group, desired, rules):
        await run_async("ip", "-4", "-batch", "-", stdin="\n".join(commands))


def plan(group: Group, desired: Collection[str], rules: Sequence[Rule]) -> list[str]:
    """Return `ip -batch` commands. A rule that moves is added before it is deleted."""
    priority = _choose_priority(group, rules)
    wanted = {f"pref {priority} {rule} protocol {_PROTOCOL}" for rule in desired}
    current = {
        f"pref {rule['priority']} {text} protocol {rule.get('protocol', 'unspec')}"
        for rule in rules
        if (text := _parse(group, rule))
    }
    return [
        *(f"rule add {rule}" for rule in sorted(wanted - current)),
        *(f"rule del {rule}" for rule in sorted(current - wanted)),
    ]


def _choose_priority(group: Group, rules: Sequence[Rule]) -> int:
    """Return a priority after the lookup of local addresses and before all later rules."""
    local = max((rule["priority"] for rule in rules if _is_local_lookup(rule)), default=0)
    others = [
        rule["priority"]
        for rule in rules
        if rule["priority"] > local and not any(_parse(own, rule) for own in Group)
    ]
    first = min([local + _PRIORITY, *(priority - len(Group) for priority in others)])
    return int(max(local, first + group))


def _is_local_lookup(rule: Rule) -> bool:
    selectors = rule.keys() - {"priority", "src", "table", "protocol"}
    return (rule.get("table"), rule["src"]) == ("local", "all") and not selectors


def _parse(group: Group, rule: Rule) -> str:
    """Return the rule as `for_marks` or `for_subnets` does, or "" if it is not in the group."""
    if group is Group.MARKS:
        mark = int(rule.get("fwmark", "0"), 16)
        table = mark | REPLY_BIT
        is_own = table & MARK_MASK == MARK and rule.get("table") == str(table)
        return _mark_rule(mark) if is_own else ""
    is_own = (rule.get("protocol"), rule.get("suppress_prefixlen")) == (_PROTOCOL, 1)
    return f"to {rule['dst']}/{rule['dstlen']} {_MAIN}" if is_own and "dstlen" in rule else ""


def _mark_rule(mark: int) -> str:
    # With src_valid_mark, the reverse path filter also looks up the client with a request's mark.
    destination = "" if mark & REPLY_BIT else f"to {FORWARD_ADDRESS} "
    return f"{destination}fwmark {mark:#x} lookup {mark | REPLY_BIT}"
