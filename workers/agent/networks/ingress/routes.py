"""Policy routing and sysctls for the routing mesh.

Each node on the ingress network has a firewall mark, a routing table, and a rule that selects that
table for packets with the mark. They can all be identified by the mark, so no state is stored.
"""

import contextlib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from swarmd.logs import fields, get_logger
from swarmd.system.commands import CommandError, run_async, run_json
from workers.agent.networks.ingress import tables
from workers.agent.networks.ingress.plan import Plan
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS, MARK, MARK_MASK, NAME, mark

log = get_logger(__name__)
_SYSCTL_DIR: Final = Path("/proc/sys/net/ipv4")
_BRIDGE_SYSCTLS: Final = {
    "rp_filter": "2",  # forwarded packets arrive here, but the route to their client does not
    "route_localnet": "1",  # for localhost clients; the `early` chain drops external packets
}


async def read_addresses() -> dict[str, list[str]]:
    """Return the host's IPv4 addresses by interface."""
    return {
        link["ifname"]: [address["local"] for address in link.get("addr_info", ())]
        for link in await run_json("ip", "-4", "-j", "address", "show")
    }


def build_commands(plan: Plan, rules: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the `ip -batch` commands that create a route to each peer."""
    peers_by_mark = {mark(peer): peer for peer in plan.peers}
    existing = parse_marks(rules)
    return [
        # This route lets replies from that address pass the reverse path filter.
        f"route replace {FORWARD_ADDRESS} dev {plan.attachment.device}",
        *(
            f"route replace default via {peer.address} dev {plan.attachment.device} table {number}"
            for number, peer in peers_by_mark.items()
        ),
        *(
            f"rule add fwmark {number:#x} lookup {number}"
            for number in sorted(set(peers_by_mark) - existing)
        ),
    ]


def parse_marks(rules: Iterable[Mapping[str, Any]]) -> set[int]:
    """Return swarmd's firewall marks from the output of `ip -json rule show`."""
    numbers = {int(rule.get("fwmark", "0"), 16) for rule in rules}
    return {number for number in numbers if number & MARK_MASK == MARK}


async def install(plan: Plan) -> None:
    """Install the routes and sysctls for a plan. Raises CommandError."""
    for name, value in _BRIDGE_SYSCTLS.items():
        _set_sysctl(f"conf/{plan.attachment.device}/{name}", value)
    rules = await run_json("ip", "-4", "-j", "rule", "show")
    await run_async("ip", "-4", "-batch", "-", stdin=_join_lines(build_commands(plan, rules)))
    await _remove_marks(parse_marks(rules) - {mark(peer) for peer in plan.peers})
    await _enable_hairpin(plan.attachment.device)


async def remove() -> None:
    """Remove the routing mesh's nftables table, routing rules and routes."""
    with contextlib.suppress(CommandError):  # if nft is missing, so is the table
        await run_async("nft", "-f", "-", stdin=tables.render_delete(NAME))
    await _remove_marks(parse_marks(await run_json("ip", "-4", "-j", "rule", "show")))


async def _remove_marks(numbers: Iterable[int]) -> None:
    for number in numbers:
        await run_async("ip", "-4", "rule", "del", "fwmark", f"{number:#x}")
        with contextlib.suppress(CommandError):  # the routes were deleted with their device
            await run_async("ip", "-4", "route", "flush", "table", str(number))


def _join_lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


async def _enable_hairpin(device: str) -> None:
    """Enable hairpin mode, so that a container can reach itself through its published port."""
    ports = await run_json("ip", "-j", "link", "show", "master", device, "type", "veth")
    lines = [f"link set dev {port['ifname']} hairpin on" for port in ports]
    if lines:
        with contextlib.suppress(CommandError):  # a container may have exited in the meantime
            await run_async("bridge", "-force", "-batch", "-", stdin=_join_lines(lines))


def _set_sysctl(name: str, value: str) -> None:
    path = _SYSCTL_DIR / name
    try:
        if path.read_text().strip() != value:
            path.write_text(value)
    except OSError as error:
        log.warning("failed to set sysctl", extra=fields(file=path, reason=error))
