"""Policy routing and sysctls for the routing mesh and for virtual IPs.

Each node on the ingress network has a firewall mark, a routing table, and rules that select that
table for packets with the mark. They can all be identified by the mark, so no state is stored.
"""

import contextlib
import re
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from swarmd.common.logs import fields, get_logger
from swarmd.system.commands import CommandError, run_async, run_json
from workers.agent.networks import routing_rules
from workers.agent.networks.ingress import ipv6_proxy, virtual_ips
from workers.agent.networks.ingress.plan import Plan
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS, NAME, mark
from workers.agent.networks.routing_rules import Group
from workers.common.nftables import timeouts
from workers.common.nftables.rules import delete_table

log = get_logger(__name__)
_SYSCTL_DIR: Final = Path("/proc/sys/net/ipv4")
_BRIDGE_SYSCTLS: Final = {
    "rp_filter": "2",  # forwarded packets arrive here, but the route to their client does not
    "route_localnet": "1",  # for localhost clients; `sw-early` drops external packets
}
_VIP_SYSCTLS: Final = {
    # The kernel uses the higher of this and the host's setting. Modes 1 to 3 ignore requests for
    # local routes, whereas mode 4 responds like the default.
    "arp_ignore": "4",
    "arp_announce": "2",  # never use a virtual IP as the sender of a request
}
_VIP_ROUTES: Final = ("table", "local", "proto", "93")
_BRIDGE_NAME: Final = re.compile(r"sw\d+")


async def read_addresses() -> dict[str, list[str]]:
    """Return the host's IPv4 addresses by interface."""
    return {
        link["ifname"]: [address["local"] for address in link.get("addr_info", ())]
        for link in await run_json("ip", "-4", "-j", "address", "show")
    }


async def install(plan: Plan) -> None:
    """Install the routes and sysctls for a plan. Raises CommandError."""
    for name, value in _BRIDGE_SYSCTLS.items():
        _set_sysctl(f"conf/{plan.attachment.device}/{name}", value)
    device = plan.attachment.device
    commands = [
        # This route lets replies from that address pass the reverse path filter.
        f"route replace {FORWARD_ADDRESS} dev {device}",
        *(
            f"route replace default via {peer.address} dev {device} table {mark(peer)} onlink"
            for peer in plan.peers
        ),
    ]
    await run_async("ip", "-4", "-batch", "-", stdin=_join_lines(commands))
    # The table of a node that has left is unused without its rules, and goes with the bridge.
    await routing_rules.install(Group.MARKS, routing_rules.for_marks(map(mark, plan.peers)))


async def set_virtual_ips(vips: Collection[virtual_ips.VirtualIP]) -> None:
    """Make exactly these virtual IPs local to this host. Raises CommandError."""
    for device in {vip.attachment.device for vip in vips}:
        for name, value in _VIP_SYSCTLS.items():
            _set_sysctl(f"conf/{device}/{name}", value)
    desired = {(vip.address, vip.attachment.device, vip.attachment.node.address) for vip in vips}
    current = {
        (route["dst"], route["dev"], route["prefsrc"])
        for route in await run_json("ip", "-4", "-j", "route", "show", *_VIP_ROUTES)
    }
    commands = [
        f"route {verb} local {address} dev {device} src {source} {' '.join(_VIP_ROUTES)}"
        for verb, changes in (("del", current - desired), ("append", desired - current))
        for address, device, source in sorted(changes)
    ]
    if commands:
        await run_async("ip", "-4", "-force", "-batch", "-", stdin=_join_lines(commands))


async def _remove_virtual_ips() -> None:
    """Remove the routes and nftables tables of all virtual IPs."""
    await set_virtual_ips(())
    await delete_table(virtual_ips.TABLE, "ip")
    await delete_table(virtual_ips.ARP_TABLE, "bridge")


async def remove() -> None:
    """Remove everything that load balancing has added to this host."""
    await _remove_virtual_ips()
    await delete_table(NAME)
    await delete_table(timeouts.TABLE)
    await remove_mesh()


async def remove_mesh() -> None:
    """Remove the routing mesh's IPv6 table and routing rules."""
    await delete_table(ipv6_proxy.TABLE, "ip6")
    await routing_rules.install(Group.MARKS, ())


def _join_lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


async def enable_hairpin() -> None:
    """Enable hairpin mode, so that containers can reach themselves through load balancing."""
    ports = await run_json("ip", "-j", "link", "show", "type", "veth")
    lines = [
        f"link set dev {port['ifname']} hairpin on"
        for port in ports
        if _BRIDGE_NAME.fullmatch(port.get("master", ""))
    ]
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
