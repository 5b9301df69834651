"""Find the ports that the host's firewall blocks.

Firewall rules are too expressive to evaluate here, so the kernel does it: the rules are copied into
a temporary network namespace, and a second namespace connects to it. No packet leaves the host,
and the host's own network configuration does not change.
"""

import contextlib
import os
import re
import shutil
import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final, Self

from swarmd.errors import SwarmError
from swarmd.system import libc
from swarmd.system.commands import run

_CLONE_NEWNET: Final = 0x40000000
_PROBE_TIMEOUT: Final = 2.5  # allows for an ARP retry on the new link


@dataclass(frozen=True, slots=True)
class Port:
    """A port that must accept traffic from other nodes or from local tasks."""

    number: int
    protocol: str
    purpose: str
    from_tasks: bool = False

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


@dataclass(frozen=True, slots=True)
class NetworkPath:
    """The interface and the addresses of incoming traffic."""

    interface: str
    local: str
    peer: str

    @classmethod
    def between(cls, interface: str, local: str, peer: str) -> Self:
        """Create a path. If `peer` is not an IPv4 address, use the address next to `local`."""
        try:
            source = IPv4Address(peer)
        except ValueError:
            source = IPv4Address(int(IPv4Address(local)) ^ 1)
        return cls(interface.partition(":")[0], local, str(source))


_TASK_PATH: Final = NetworkPath("sw0", "10.0.0.1", "10.0.0.2")


@dataclass(frozen=True, slots=True)
class Rules:
    """The host's IPv4 rules, as iptables-save and nft print them."""

    iptables: str
    nftables: dict[str, str]
    """The content of each table, by family and name."""

    @classmethod
    def read(cls) -> Self:
        """Read the rules that are in effect."""
        has_iptables, has_nft = shutil.which("iptables-save"), shutil.which("nft")
        if not (has_iptables or has_nft):
            raise SwarmError("neither nft nor iptables-save is installed")
        iptables = run("iptables-save") if has_iptables else ""
        listing = run("nft", "list", "tables") if has_nft else ""
        tables = {
            f"{family} {name}": run("nft", "list", "table", family, name)
            for family, name in re.findall(r"^table (ip|inet) (\S+)", listing, re.MULTILINE)
            # nft also lists the tables of iptables-nft, but cannot load them.
            if not (family == "ip" and f"*{name}\n" in iptables)
            # swarmd's own rules would reject the probes, which come from neither a node nor a task.
            and not name.startswith("swarmd")
        }
        return cls(iptables, tables)

    def load(self) -> None:
        """Install the rules in the calling thread's network namespace."""
        if self.iptables:
            run("iptables-restore", stdin=self.iptables)
        if self.nftables:
            run("nft", "-f", "-", stdin="".join(self.nftables.values()))

    def allow_command(self, port: Port) -> str:
        """Return the command that opens the port in the firewall that the host uses."""
        if ":ufw-user-input" in self.iptables:
            if port.from_tasks:
                return "ufw allow in on sw+"
            return f"ufw allow from NODE_SUBNET to any port {port.number} proto {port.protocol}"
        if "inet firewalld" in self.nftables:
            change = (
                "--zone=trusted --add-interface=sw+" if port.from_tasks else f"--add-port={port}"
            )
            return f"firewall-cmd --permanent {change} && firewall-cmd --reload"
        for table, content in self.nftables.items():
            chain = re.search(r"chain (\S+) \{\s+type filter hook input", content)
            if chain and re.search(r"\b(drop|reject)\b", content):
                from_nodes = f"ip saddr NODE_SUBNET {port.protocol} dport {port.number} accept"
                rule = 'iifname "sw*" accept' if port.from_tasks else from_nodes
                return f"nft 'insert rule {table} {chain[1]} {rule}'  # also in /etc/nftables.conf"
        if port.from_tasks:
            return "iptables -I INPUT -i sw+ -j ACCEPT"
        return (
            f"iptables -I INPUT -s NODE_SUBNET -p {port.protocol} --dport {port.number} -j ACCEPT"
        )


def blocked_ports(rules: Rules, path: NetworkPath, ports: Sequence[Port]) -> list[Port]:
    """Return the ports that the rules block. Requires root."""
    # unshare(2) affects only the calling thread, and the namespaces disappear when it exits.
    with ThreadPoolExecutor() as threads:
        probes = {
            port: threads.submit(_accepts, rules, _TASK_PATH if port.from_tasks else path, port)
            for port in ports
        }
    return [port for port, probe in probes.items() if not probe.result()]


def _accepts(rules: Rules, path: NetworkPath, port: Port) -> bool:
    kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
    with contextlib.ExitStack() as stack:
        libc.check(libc.LIBC.unshare(_CLONE_NEWNET))
        server_namespace = stack.enter_context(Path("/proc/thread-self/ns/net").open("rb")).fileno()
        server = stack.enter_context(socket.socket(type=kind))

        libc.check(libc.LIBC.unshare(_CLONE_NEWNET))
        client = stack.enter_context(socket.socket(type=kind))
        peer = ("name", path.interface, "netns", f"/proc/{os.getpid()}/fd/{server_namespace}")
        run("ip", "link", "add", "probe", "type", "veth", "peer", *peer)
        _configure("probe", path.peer, path.local)

        libc.check(libc.LIBC.setns(server_namespace, _CLONE_NEWNET))
        _configure(path.interface, path.local, path.peer)
        rules.load()
        server.bind((path.local, port.number))
        return _reaches(client, server)


def _configure(interface: str, address: str, peer: str) -> None:
    run("ip", "address", "add", address, "peer", peer, "dev", interface)
    run("ip", "link", "set", interface, "up")


def _reaches(client: socket.socket, server: socket.socket) -> bool:
    client.settimeout(_PROBE_TIMEOUT)
    server.settimeout(_PROBE_TIMEOUT)
    try:
        if server.type == socket.SOCK_STREAM:
            server.listen()
            client.connect(server.getsockname())
        else:
            client.sendto(b"probe", server.getsockname())
            server.recv(1)
    except OSError:
        return False
    return True
