"""The node's rules for host processes with a private network.

Docker Engine gives containers their route to the outside. These rules do the same for such a task,
and also keep it away from the node's own listeners, other than the ports that its service names.
"""

import contextlib
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.rules.networking import endpoints, proxy_settings
from swarmd.rules.networking.private_networks import is_private, shares_host_network
from swarmd.rules.settings import options
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS
from workers.agent.networks.isolation import processes
from workers.agent.networks.overlay import desired
from workers.agent.networks.overlay.desired import HostNetwork
from workers.common.nftables.tables import Chain, Elements

OUTBOUND_MARK: Final = 0x5F000000
"""Marks the first packet of a connection to the outside, for NAT and for Docker's firewall."""
_IS_PRIVATE: Final = 'iifname "sw*" ip saddr @sw-private'
_REJECT: Final = "goto sw-reject"
PREROUTING_RULE: Final = f"{_IS_PRIVATE} ip daddr {FORWARD_ADDRESS} drop"
"""That address reaches published ports whatever their bind address."""
FORWARD_RULE: Final = f'{_IS_PRIVATE} oifname != "sw*" goto sw-private-outbound'
INPUT_RULE: Final = f"{_IS_PRIVATE} jump sw-private-input"


@dataclass(frozen=True, slots=True)
class PrivateTasks:
    """What the local tasks with a private network may reach."""

    addresses: frozenset[str]
    host_ports: frozenset[tuple[str, int]]
    """Each task address with a port of the node that it may connect to."""
    bridges: frozenset[str]
    """The bridges on which those connections arrive."""
    published: frozenset[tuple[str, str]]
    """The protocol and number or range of each port that the proxy or a process publishes."""


def find(tasks: Collection[api.Task], *, has_proxy: bool) -> PrivateTasks | None:
    """Return the facts about the node's active tasks, or None if none has a private network."""
    private = [task for task in tasks if task.networks and is_private(task)]
    if not private:
        return None
    addresses = {task.id: endpoints.addresses(task.networks).values() for task in private}
    clients = [task for task in private if options.of_task(task).host_port]
    return PrivateTasks(
        addresses=frozenset().union(*addresses.values()),
        host_ports=frozenset(
            (address, port)
            for task in clients
            for address in addresses[task.id]
            for port in options.of_task(task).host_port
        ),
        bridges=frozenset(name for task in clients for name in desired.task_bridges(task)[:1]),
        published=frozenset(
            port
            for task in tasks
            if task.endpoint.ports and shares_host_network(task)
            for port in processes.host_ports(task)
        )
        | {("tcp", str(port)) for port in proxy_settings.PORTS if has_proxy},
    )


def build_sets(tasks: PrivateTasks) -> dict[str, Elements]:
    ports = {f"{address} . {port}" for address, port in tasks.host_ports}
    return {
        "sw-private": Elements("ipv4_addr", tasks.addresses),
        "sw-host-ports": Elements("ipv4_addr . inet_service", ports),
    }


def build_chains(tasks: PrivateTasks, networks: Collection[HostNetwork]) -> dict[str, Chain]:
    nodes = ", ".join(sorted(str(network.node_address.ip) for network in networks))
    to_host_port = "ip saddr . tcp dport @sw-host-ports"
    return {
        "sw-reject": Chain(("meta l4proto tcp reject with tcp reset", "reject")),
        "sw-private-input": Chain(tuple(_input_rules(tasks, networks))),
        "sw-private-outbound": Chain(tuple(_outbound_rules(networks))),
        "sw-private-source": Chain(
            (f"meta mark {OUTBOUND_MARK:#x} masquerade",), "type nat hook postrouting priority 96;"
        ),
        # The task's namespace has sent its connection to `localhost` here. The server sees a local
        # client, because that is the only kind that PostgreSQL and Postfix accept by default.
        "sw-host-port-destination": Chain(
            (f'iifname "sw*" ip daddr {{ {nodes} }} {to_host_port} dnat ip to 127.0.0.1',),
            "type nat hook prerouting priority -101;",
        ),
        "sw-host-port-source": Chain(
            (f'iifname "sw*" ip daddr 127.0.0.1 {to_host_port} snat ip to 127.0.0.1',),
            "type nat hook input priority 100;",
        ),
    }


def _input_rules(tasks: PrivateTasks, networks: Iterable[HostNetwork]) -> Iterator[str]:
    yield "ct state established,related return"
    yield "ct status dnat return"  # DNS, virtual IPs and the routing mesh
    yield "meta l4proto icmp return"
    yield "ip saddr . tcp dport @sw-host-ports return"
    for protocol, ports in sorted(tasks.published):
        yield f"{protocol} dport {ports} return"
    for network in networks:
        if network.task_addresses and not network.is_ingress:
            addresses = ", ".join(sorted(network.task_addresses))
            yield f'iifname "{network.bridge}" ip daddr {{ {addresses} }} return'
    yield _REJECT


def _outbound_rules(networks: Iterable[HostNetwork]) -> Iterator[str]:
    for network in networks:
        if network.is_internal:
            yield f'iifname "{network.bridge}" {_REJECT}'
    yield "ct status dnat accept"  # a port that Docker Engine publishes
    yield f"ip daddr 169.254.0.0/16 {_REJECT}"  # a cloud's metadata service has credentials
    for bridges in ("docker*", "br-*"):
        yield f'meta oifkind "bridge" oifname "{bridges}" {_REJECT}'
    yield f"meta mark set {OUTBOUND_MARK:#x}"


def route_to_loopback(bridges: Iterable[str]) -> None:
    """Let the kernel deliver translated packets from these bridges to 127.0.0.1. Blocks."""
    for name in bridges:
        with contextlib.suppress(FileNotFoundError):  # its task is still waiting for it
            Path(f"/proc/sys/net/ipv4/conf/{name}/route_localnet").write_text("1")
