"""What the rules need around them: ways back to other nodes, and a kernel that passes packets on.

Each node in the ingress network has a mark, a route of its own, and a rule that leads packets with
that mark to the route. All are found again by their mark, so nothing has to be remembered.
"""

import contextlib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from swarmd.logs import fields, get_logger
from workers.agent.networks.ingress import tables
from workers.agent.networks.ingress.plan import Plan
from workers.agent.networks.ingress.programs import CommandError, ask, run
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS, MARK, MARK_MASK, NAME, mark

log = get_logger(__name__)
_SETTINGS: Final = Path("/proc/sys/net/ipv4")
_ON_DEVICE: Final = {
    "rp_filter": "2",  # clients of other nodes come in here, though the way to them is another
    "route_localnet": "1",  # for who asks at localhost; `early` in the rules keeps others out
}


async def read_addresses() -> dict[str, list[str]]:
    """This host's IPv4 addresses, by interface."""
    return {
        link["ifname"]: [one["local"] for one in link.get("addr_info", ())]
        for link in await ask("ip", "-4", "-j", "address", "show")
    }


def build_commands(plan: Plan, rules: Iterable[Mapping[str, Any]]) -> list[str]:
    """What `ip` has to do so that there is a way back to each node (pure)."""
    ways = {mark(peer): peer for peer in plan.peers}
    there = parse_marks(rules)
    return [
        f"route replace {FORWARD_ADDRESS} dev {plan.attachment.device}",  # so its answers are not strange here
        *(
            f"route replace default via {peer.address} dev {plan.attachment.device} table {number}"
            for number, peer in ways.items()
        ),
        *(f"rule add fwmark {number:#x} lookup {number}" for number in sorted(set(ways) - there)),
    ]


def parse_marks(rules: Iterable[Mapping[str, Any]]) -> set[int]:
    """Those of ours, in what `ip` says of all rules."""
    numbers = {int(rule.get("fwmark", "0"), 16) for rule in rules}
    return {number for number in numbers if number & MARK_MASK == MARK}


async def install(plan: Plan) -> None:
    """Make it so; raises ProgramError."""
    for name, value in _ON_DEVICE.items():
        _set(f"conf/{plan.attachment.device}/{name}", value)
    rules = await ask("ip", "-4", "-j", "rule", "show")
    await run("ip", "-4", "-batch", "-", text=_lines(build_commands(plan, rules)))
    await _remove(parse_marks(rules) - {mark(peer) for peer in plan.peers})
    await _turn_back(plan.attachment.device)


async def remove() -> None:
    """Leave none of the ways, and no rule that leads to them."""
    with contextlib.suppress(CommandError):  # without it there is none
        await run("nft", "-f", "-", text=tables.render_delete(NAME))
    await _remove(parse_marks(await ask("ip", "-4", "-j", "rule", "show")))


async def _remove(numbers: Iterable[int]) -> None:
    for number in numbers:
        await run("ip", "-4", "rule", "del", "fwmark", f"{number:#x}")
        with contextlib.suppress(CommandError):  # it went with its device
            await run("ip", "-4", "route", "flush", "table", str(number))


def _lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


async def _turn_back(device: str) -> None:
    """A container that asks for a service of its own may be led to itself: out where it came in."""
    ports = await ask("ip", "-j", "link", "show", "master", device, "type", "veth")
    lines = [f"link set dev {port['ifname']} hairpin on" for port in ports]
    if lines:
        with contextlib.suppress(CommandError):  # one has gone with its container
            await run("bridge", "-force", "-batch", "-", text=_lines(lines))


def _set(name: str, value: str) -> None:
    path = _SETTINGS / name
    try:
        if path.read_text().strip() != value:
            path.write_text(value)
    except OSError as error:
        log.warning("cannot change a setting of the kernel", extra=fields(file=path, reason=error))
