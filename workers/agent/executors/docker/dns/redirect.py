"""Redirect a running container's queries for 127.0.0.11 to the node's DNS server.

The rules are in the container's network namespace, so they last exactly as long as its run.
"""

import contextlib
import os
from typing import Final

from swarmd.state.dns_clients import DOCKER_RESOLVER
from swarmd.system.commands import CommandError, run_async
from workers.common.nftables import timeouts
from workers.common.nftables.tables import render_replace

_TABLE: Final = "ip swarmd-resolver"
# The queries have a loopback source address, which the kernel routes only with route_localnet.
# That setting would let neighbors reach the container's loopback listeners, hence the filter.
_INSTALL: Final = f"""set -e
if nft list table {_TABLE} 2>/dev/null | grep -q masquerade; then exit; fi
nft 'table {_TABLE} {{ chain sw-loopback {{ type filter hook prerouting priority -300; }}; }}
flush chain {_TABLE} sw-loopback
add rule {_TABLE} sw-loopback iifname != "lo" ip daddr 127.0.0.0/8 drop
add rule {_TABLE} sw-loopback iifname != "lo" ip saddr 127.0.0.0/8 drop'
echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet
nft -f -
"""


async def install(namespace: int, server: str) -> None:
    """Install the rules in an open namespace, unless it has them. Raise CommandError."""
    await run_async(*_enter(namespace), "sh", "-c", _INSTALL, stdin=_render(server))


async def limit_tracking(namespace: int, domain_port: int) -> None:
    """Expire the proxy's connections early, because NAT rules make the namespace track them."""
    table = timeouts.build_table([domain_port], {"prerouting": "fib daddr type local"})
    with contextlib.suppress(CommandError):  # The mesh logs it if the host lacks support.
        await run_async(*_enter(namespace), "nft", "-f", "-", stdin=render_replace(table))


def _enter(namespace: int) -> tuple[str, str]:
    return "nsenter", f"--net=/proc/{os.getpid()}/fd/{namespace}"


def _render(server: str) -> str:
    return f"""table {_TABLE} {{
  # A new conntrack zone also moves the sockets that have already queried the engine's server.
  chain sw-open-sockets {{
    type filter hook output priority -300;
    ip daddr {DOCKER_RESOLVER} udp dport 53 ct original zone set 53
  }}
  chain sw-destination {{
    type nat hook output priority -110;
    ip daddr {DOCKER_RESOLVER} meta l4proto {{ tcp, udp }} th dport 53 dnat to {server}
  }}
  chain sw-source {{
    type nat hook postrouting priority 90;
    ip saddr 127.0.0.0/8 ip daddr {server} masquerade
  }}
}}
"""
