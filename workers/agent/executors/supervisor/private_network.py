"""Generate the script that attaches a task's network namespace to the node's bridges.

The namespace gets what Docker gives a container: a veth pair for each network, a default route and
a name server at 127.0.0.11. The node's own rules are in `networks.isolation.private_tasks`.
"""

import os
import shlex
from collections.abc import Collection, Iterator, Sequence
from ipaddress import IPv4Address
from typing import Final

from swarmd import api
from swarmd.state.dns_clients import DOCKER_RESOLVER
from swarmd.state.engine_bridges import container_mac
from workers.agent.executors import AttachedNetwork

_SYSCTLS: Final = {
    "ip_unprivileged_port_start": "0",
    "ping_group_range": "0 2147483647",
    "conf/all/route_localnet": "1",  # for the redirects; `sw-arriving` drops external packets
}


def setup_script(
    networks: Sequence[AttachedNetwork],
    published: Collection[api.PortConfig],
    host_ports: Collection[int],
) -> str:
    """Return a shell script that runs on the host, with the path of the namespace in $1."""
    # A link-local address would reach the host's listeners, because the rules cover only IPv4. The
    # redirects do too, and some clients try only the first address of `localhost`.
    without_ipv6 = "*" if host_ports else "eth*"
    inside = [
        *(f"echo {value} >/proc/sys/net/ipv4/{name}" for name, value in _SYSCTLS.items()),
        f"for file in /proc/sys/net/ipv6/conf/{without_ipv6}/disable_ipv6; do",
        '  [ ! -e "$file" ] || echo 1 >"$file"',
        "done",
        f"nft {shlex.quote(_table(networks, published, host_ports))}",
        _batch(_inner_commands(networks)),
    ]
    lines = [
        f"export PATH={shlex.quote(os.environ.get('PATH', os.defpath))}",
        # The sockets of an earlier run keep its namespace alive while they are closing.
        *(
            f"[ ! -e /proc/sys/net/ipv4/conf/{name} ] || ip link del {name} 2>/dev/null || true"
            for name in map(_device, networks)
        ),
        _batch(_outer_commands(networks)),
        f'exec nsenter --net="$1" sh -ec {shlex.quote(_join(inside))}',
    ]
    return _join(lines)


def _join(lines: Sequence[str]) -> str:
    return "\n".join(lines)


def _batch(commands: Iterator[str]) -> str:
    return _join(["ip -batch - <<END", *commands, "END"])


def _device(network: AttachedNetwork) -> str:
    """Return the name of the host's end. The bridge filter recognizes tasks by its prefix."""
    return f"veth{IPv4Address(network.address).packed.hex()}"


def _outer_commands(networks: Sequence[AttachedNetwork]) -> Iterator[str]:
    for index, network in enumerate(networks):
        yield (
            f"link add name {_device(network)} master {network.bridge} mtu {network.mtu} up"
            f" type veth peer name eth{index} address {container_mac(network.address)}"
            f" mtu {network.mtu} netns $1"
        )


def _inner_commands(networks: Sequence[AttachedNetwork]) -> Iterator[str]:
    yield "link set lo up"
    for index, network in enumerate(networks):
        yield f"address add {network.address}/{network.subnet.partition('/')[2]} dev eth{index}"
        yield f"link set eth{index} up"
    # Ingress comes first, so replies to a published port leave where their requests arrived.
    for network in [network for network in networks if not network.is_internal][:1]:
        yield f"route add default via {network.gateway}"


def _table(
    networks: Sequence[AttachedNetwork],
    published: Collection[api.PortConfig],
    host_ports: Collection[int],
) -> str:
    node = networks[0].gateway
    arriving = ['iifname "lo" accept', "ip daddr 127.0.0.0/8 drop", "ip saddr 127.0.0.0/8 drop"]
    if networks[0].is_ingress:  # Every node is on that network, so admit only published ports.
        arriving += [
            f"{api.PortConfig.Protocol.Name(port.protocol).lower()} dport {port.target_port} accept"
            for port in published
        ]
        arriving.append('iifname "eth0" ct state new meta l4proto != icmp drop')
    redirects = [
        f"ip daddr {DOCKER_RESOLVER} meta l4proto {{ tcp, udp }} th dport 53 dnat to {node}",
        *(f"ip daddr 127.0.0.1 tcp dport {port} dnat to {node}" for port in sorted(host_ports)),
    ]
    chains = {
        "sw-arriving": ["type filter hook prerouting priority -150", *arriving],
        "sw-destination": ["type nat hook output priority -110", *redirects],
        "sw-source": [
            "type nat hook postrouting priority 90",
            f"ip saddr 127.0.0.0/8 ip daddr {node} masquerade",
        ],
    }
    blocks = (f"chain {name} {{ {'; '.join(rules)}; }};" for name, rules in chains.items())
    return f"table ip swarmd-task {{ {' '.join(blocks)} }}"
