"""Keeps this node's WireGuard device and its key, by the kernel's WireGuard or by wireguard-go.

wireguard-go does the same in a process of its own, with the same program `wg` to set it. It ends
with its device, and its device with it: then the next look makes both anew.
"""

import asyncio
import base64
import contextlib
import errno
import shutil
import socket
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from swarmd import api
from swarmd.api import networks
from swarmd.logs import fields, get_logger
from swarmd.state.state_dir import replace_file
from workers.agent.networks.overlay import wireguard
from workers.agent.networks.overlay.kernel import CommandError, run
from workers.agent.networks.overlay.observed import Device, HostState, alias
from workers.agent.networks.overlay.wireguard import Tunnel

log = get_logger(__name__)
_IPV6: Final = Path("/proc/net/if_inet6")
_IPV6_OFF: Final = "/proc/sys/net/ipv6/conf/{}/disable_ipv6"
_TUN: Final = Path("/dev/net/tun")
_MODULE: Final = Path("/sys/module/wireguard")
_SOCKETS: Final = Path("/var/run/wireguard")
_ENDING_SECONDS: Final = 10.0
_KEY_BYTES: Final = 32


class Encryption:
    """What encrypted networks need of this host."""

    def __init__(self, node_id: str, key_file: Path) -> None:
        """The key is made with the first description of a host that can use it."""
        self._node_id = node_id
        self._key_file = key_file
        self._private = ""
        self._public = ""
        self._why_not = ""
        self._seen: tuple[bool, ...] = ()
        """What was there when that was said."""
        self._looking = asyncio.Lock()

    async def describe(self, description: api.NodeDescription) -> None:
        """Say by which key this node is on encrypted networks, or why on none."""
        if reason := await self._lacks():
            description.engine.plugins.add(type=networks.NO_WIREGUARD, name=reason)
        else:
            description.engine.plugins.add(type=networks.WIREGUARD, name=self._public)

    async def apply(self, wanted: Tunnel, found: HostState, size: int) -> None:
        """Have the device be so, with that MTU; raises KernelError."""
        if reason := await self._lacks():
            raise CommandError(f"this node cannot encrypt: {reason}")
        await asyncio.to_thread(self._put, wanted, found, size)

    async def _lacks(self) -> str:
        """Asked again until it has all: somebody may install what is missing."""
        async with self._looking:
            seen = _there()
            if not self._private and seen != self._seen:
                reason = await asyncio.to_thread(_why_not)
                self._seen = seen
                if not reason:
                    reason = await asyncio.to_thread(self._take_key)
                if reason and reason != self._why_not:
                    about = fields(reason=reason)
                    log.info("this node can be on no encrypted network", extra=about)
                self._why_not = reason
            return self._why_not

    def _take_key(self) -> str:
        """Why there is none; then the next look tries again."""
        try:
            key = _key(self._key_file)
        except OSError as error:
            self._seen = ()
            return f"cannot keep a key in {self._key_file}: {error.strerror}"
        self._public = _text(key.public_key().public_bytes_raw())
        self._private = _text(key.private_bytes_raw())
        return ""

    def _put(self, wanted: Tunnel, found: HostState, size: int) -> None:
        name = wanted.device
        there = found.devices.get(name)
        if there is None:
            _wait_end(name)
            _check_port(wanted.port)
            about = fields(device=name, by=_make(name))
            log.info("encrypted networks have a new device", extra=about)
        # wireguard-go sets a size of its own as it starts, and answers after that.
        set_up = run(["wg", "show", name, "dump"])
        _allow_ipv6(name)
        mark = alias(self._node_id, wireguard.DEVICE_ID)
        if lines := list(wireguard.link_commands(wanted, there or Device(name), mark, size)):
            run(["ip", "-batch", "-"], "\n".join(lines))
        if not wireguard.is_configured(wanted, self._private, set_up):
            configuration = wireguard.render_config(wanted, self._private)
            run(["wg", "syncconf", name, "/dev/stdin"], configuration)


def _there() -> tuple[bool, ...]:
    """What may come while the agent runs; a look that costs nothing."""
    return (
        shutil.which("wg") is not None,
        shutil.which("wireguard-go") is not None,
        _MODULE.exists(),
    )


def _why_not() -> str:
    """Why this host has no WireGuard, with the packages that it lacks; empty where it has it."""
    if not _IPV6.exists():
        return "its kernel was started without IPv6 (ipv6.disable=1), which the tunnel has inside"
    missing = [] if shutil.which("wg") else ["wireguard-tools"]
    if not _is_in_kernel():
        if not shutil.which("wireguard-go"):
            missing.append("wireguard-go")
        elif not _TUN.exists():
            return f"its kernel has no WireGuard, and no {_TUN} for wireguard-go"
    return f"not installed: {', '.join(missing)}" if missing else ""


def _is_in_kernel() -> bool:
    """Tried in a network namespace that is gone with the command."""
    try:
        run(["unshare", "--net", "ip", "link", "add", "name", "wg0", "type", "wireguard"])
    except CommandError:
        return False
    return True


def _make(name: str) -> str:
    """By what the device is."""
    try:
        run(["ip", "link", "add", "name", name, "type", "wireguard"])
    except CommandError:
        # With LOG_LEVEL it would keep our pipes, and this call would never end.
        run(["env", "--unset=LOG_LEVEL", "--chdir=/", "setsid", "wireguard-go", name])
        return "wireguard-go"
    return "the kernel"


def _wait_end(name: str) -> None:
    """A wireguard-go that lost its device has its port for a moment: its socket says how long."""
    with socket.socket(socket.AF_UNIX) as ending, contextlib.suppress(OSError):
        ending.settimeout(_ENDING_SECONDS)
        ending.connect(str(_SOCKETS / f"{name}.sock"))
        ending.recv(1)


def _check_port(port: int) -> None:
    """WireGuard would not say it."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as tried:
        try:
            tried.bind(("", port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise CommandError(
                    f"another program of this host has UDP port {port}, by which encrypted"
                    " networks go: end it"
                ) from error
            raise CommandError(f"UDP port {port}: {error.strerror}") from error


def _allow_ipv6(name: str) -> None:
    """On this device alone: hosts may have it off for all that are new."""
    path = Path(_IPV6_OFF.format(name))
    try:
        if path.read_text().strip() != "0":
            path.write_text("0")
    except OSError as error:
        raise CommandError(f"{path}: {error.strerror}") from error


def _key(path: Path) -> X25519PrivateKey:
    """This node's key; made where there is none that can be read. Raises OSError."""
    try:
        kept = base64.b64decode(path.read_bytes())
    except (FileNotFoundError, ValueError):
        kept = b""
    if len(kept) == _KEY_BYTES:
        return X25519PrivateKey.from_private_bytes(kept)
    made = X25519PrivateKey.generate()
    replace_file(path, f"{_text(made.private_bytes_raw())}\n".encode())
    return made


def _text(key: bytes) -> str:
    return base64.b64encode(key).decode()
