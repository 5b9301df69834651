"""Send probes between temporary network namespaces.

No packet leaves the host, and the host's own network configuration does not change. Requires root.
"""

import contextlib
import os
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final, Self

from swarmd.features import sample_node as sample
from swarmd.system import libc
from swarmd.system.commands import run

_CLONE_NEWNET: Final = 0x40000000
_PROBE_TIMEOUT: Final = 2.5  # allows for an ARP retry on the new link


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


def accepts(
    load_rules: Callable[[], None], path: NetworkPath, protocol: str, port: int, task: str = ""
) -> bool:
    """Return whether a client reaches a node with these rules, or a sample task behind its port."""
    # unshare(2) affects only the calling thread, and the namespaces disappear when it exits.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(_probe, load_rules, path, protocol, port, task).result()


def _probe(
    load_rules: Callable[[], None], path: NetworkPath, protocol: str, port: int, task: str
) -> bool:
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    with contextlib.ExitStack() as stack:
        libc.check(libc.LIBC.unshare(_CLONE_NEWNET))
        node = stack.enter_context(Path("/proc/thread-self/ns/net").open("rb")).fileno()
        if task == sample.CONTAINER:
            _enter_neighbor(node, "veth0", task, sample.NODE)
        server = stack.enter_context(socket.socket(type=kind))
        _enter_neighbor(node, path.interface, path.peer, path.local)
        client = stack.enter_context(socket.socket(type=kind))

        libc.check(libc.LIBC.setns(node, _CLONE_NEWNET))
        _ip(
            f"address add {path.local} peer {path.peer} dev {path.interface}",
            f"link set dev {path.interface} up",
        )
        if task:
            _add_bridge(task)
        load_rules()
        # The kernel can take a second to activate a new link, unless the link is queried.
        _ip(*(f"link show dev {name}" for _, name in socket.if_nameindex()))
        server.bind((task, sample.TARGET_PORT) if task else (path.local, port))
        return _reaches(client, server, (path.local, port))


def _enter_neighbor(node: int, interface: str, address: str, gateway: str) -> None:
    """Enter a new namespace, which is linked to an interface of the node's."""
    libc.check(libc.LIBC.unshare(_CLONE_NEWNET))
    _ip(
        f"link add probe up type veth peer name {interface} netns /proc/{os.getpid()}/fd/{node}",
        f"address add {address} peer {gateway} dev probe",
        f"route add default via {gateway}",
    )


def _add_bridge(task: str) -> None:
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    _ip(
        f"link add {sample.BRIDGE} up type bridge",
        f"address add {sample.NODE}/{sample.PREFIX_LENGTH} dev {sample.BRIDGE}",
        f"link set dev veth0 master {sample.BRIDGE} up"
        if task == sample.CONTAINER
        else f"address add {task} dev {sample.BRIDGE}",
    )


def _ip(*commands: str) -> None:
    run("ip", "-batch", "-", stdin="\n".join(commands))


def _reaches(client: socket.socket, server: socket.socket, address: tuple[str, int]) -> bool:
    client.settimeout(_PROBE_TIMEOUT)
    server.settimeout(_PROBE_TIMEOUT)
    try:
        if server.type == socket.SOCK_STREAM:
            server.listen()
            client.connect(address)
        else:
            client.sendto(b"probe", address)
            server.recv(1)
    except OSError:
        return False
    return True
