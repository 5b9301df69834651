"""Manage this node's WireGuard device and key.

If the kernel lacks WireGuard, the userspace implementation wireguard-go is used. Both are
configured with `wg`. A wireguard-go process and its device always go away together, and the next
reconciliation recreates both.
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
from swarmd.common.logs import fields, get_logger
from swarmd.state.state_dir import replace_file
from swarmd.system.commands import CommandError, run
from workers.agent.networks.overlay import wireguard
from workers.agent.networks.overlay.observed import Device, HostState, alias
from workers.agent.networks.overlay.wireguard import Tunnel

log = get_logger(__name__)
_IPV6: Final = Path("/proc/net/if_inet6")
_IPV6_OFF: Final = "/proc/sys/net/ipv6/conf/{}/disable_ipv6"
_TUN: Final = Path("/dev/net/tun")
_MODULE: Final = Path("/sys/module/wireguard")
_SOCKETS: Final = Path("/var/run/wireguard")
_EXIT_TIMEOUT: Final = 10.0
_KEY_BYTES: Final = 32


class Encryption:
    """WireGuard support for encrypted overlay networks."""

    def __init__(self, node_id: str, key_file: Path) -> None:
        """Initialize the state. The key is created later, once the host is known to support it."""
        self._node_id = node_id
        self._key_file = key_file
        self._private_key = ""
        self._public_key = ""
        self._unavailable_reason = ""
        self._checked_components: tuple[bool, ...] = ()
        """The components that were installed at the time of the last check."""
        self._check_lock = asyncio.Lock()

    async def describe(self, description: api.NodeDescription) -> None:
        """Add the public key, or the reason why there is none, to the node description."""
        if reason := await self._ensure_available():
            description.engine.plugins.add(type=networks.NO_WIREGUARD, name=reason)
        else:
            description.engine.plugins.add(type=networks.WIREGUARD, name=self._public_key)

    async def apply(self, tunnel: Tunnel, state: HostState, mtu: int) -> None:
        """Create or update the WireGuard device. Raises CommandError."""
        if reason := await self._ensure_available():
            raise CommandError(f"network encryption is unavailable: {reason}")
        await asyncio.to_thread(self._configure_device, tunnel, state, mtu)

    async def _ensure_available(self) -> str:
        """Check for WireGuard and load the key. Return an error message or "".

        A failed check is repeated when the installed components change.
        """
        async with self._check_lock:
            components = _installed_components()
            if not self._private_key and components != self._checked_components:
                reason = await asyncio.to_thread(check_support)
                self._checked_components = components
                if not reason:
                    reason = await asyncio.to_thread(self._load_keys)
                if reason and reason != self._unavailable_reason:
                    details = fields(reason=reason)
                    log.info("network encryption is unavailable", extra=details)
                self._unavailable_reason = reason
            return self._unavailable_reason

    def _load_keys(self) -> str:
        """Load the key pair, and return an error message or "". The next check retries."""
        try:
            key = _load_or_create_key(self._key_file)
        except OSError as error:
            self._checked_components = ()
            return f"cannot store the WireGuard key in {self._key_file}: {error.strerror}"
        self._public_key = _encode_key(key.public_key().public_bytes_raw())
        self._private_key = _encode_key(key.private_bytes_raw())
        return ""

    def _configure_device(self, tunnel: Tunnel, state: HostState, mtu: int) -> None:
        name = tunnel.device
        device = state.devices.get(name)
        if device is None:
            _wait_for_exit(name)
            _check_port(tunnel.port)
            details = fields(device=name, by=_create_device(name))
            log.info("created WireGuard device", extra=details)
        # wireguard-go sets its own MTU at startup. It responds to `wg` only after doing so.
        dump = run("wg", "show", name, "dump")
        _allow_ipv6(name)
        device_alias = alias(self._node_id, wireguard.DEVICE_ID)
        if lines := list(
            wireguard.link_commands(tunnel, device or Device(name), device_alias, mtu)
        ):
            run("ip", "-batch", "-", stdin="\n".join(lines))
        if not wireguard.is_configured(tunnel, self._private_key, dump):
            configuration = wireguard.render_config(tunnel, self._private_key)
            run("wg", "syncconf", name, "/dev/stdin", stdin=configuration)


def _installed_components() -> tuple[bool, ...]:
    """Check cheaply for the components that may be installed while the agent is running."""
    return (
        shutil.which("wg") is not None,
        shutil.which("wireguard-go") is not None,
        _MODULE.exists(),
    )


def check_support() -> str:
    """Return the reason why the host cannot use WireGuard, or "" if it can."""
    if not _IPV6.exists():
        return "the tunnel requires IPv6, but the kernel was booted with ipv6.disable=1"
    missing = [] if shutil.which("wg") else ["wireguard-tools"]
    if not _is_in_kernel():
        if not shutil.which("wireguard-go"):
            missing.append("wireguard-go")
        elif not _TUN.exists():
            return f"the kernel has no WireGuard support, and wireguard-go requires {_TUN}"
    return f"not installed: {', '.join(missing)}" if missing else ""


def _is_in_kernel() -> bool:
    """Test for kernel support by creating a device in a temporary network namespace."""
    try:
        run("unshare", "--net", "ip", "link", "add", "name", "wg0", "type", "wireguard")
    except CommandError:
        return False
    return True


def _create_device(name: str) -> str:
    """Create the device, and return the name of the implementation that provides it."""
    try:
        run("ip", "link", "add", "name", name, "type", "wireguard")
    except CommandError:
        # If LOG_LEVEL is set, the daemon keeps the output pipes open and this call hangs.
        run("env", "--unset=LOG_LEVEL", "--chdir=/", "setsid", "wireguard-go", name)
        return "wireguard-go"
    return "the kernel"


def _wait_for_exit(name: str) -> None:
    """Wait for a previous wireguard-go to exit. It holds the port briefly after its device goes."""
    with socket.socket(socket.AF_UNIX) as control, contextlib.suppress(OSError):
        control.settimeout(_EXIT_TIMEOUT)
        control.connect(str(_SOCKETS / f"{name}.sock"))
        control.recv(1)


def _check_port(port: int) -> None:
    """Raise CommandError if the UDP port is unavailable, which WireGuard would not report."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(("", port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise CommandError(
                    f"encrypted networks require UDP port {port}, which is in use;"
                    " stop the program that is using it"
                ) from error
            raise CommandError(f"UDP port {port}: {error.strerror}") from error


def _allow_ipv6(name: str) -> None:
    """Enable IPv6 on the device, because some hosts disable it for new devices."""
    path = Path(_IPV6_OFF.format(name))
    try:
        if path.read_text().strip() != "0":
            path.write_text("0")
    except OSError as error:
        raise CommandError(f"{path}: {error.strerror}") from error


def _load_or_create_key(path: Path) -> X25519PrivateKey:
    """Load the private key, or create one if it is missing or invalid. Raises OSError."""
    try:
        stored = base64.b64decode(path.read_bytes())
    except (FileNotFoundError, ValueError):
        stored = b""
    if len(stored) == _KEY_BYTES:
        return X25519PrivateKey.from_private_bytes(stored)
    key = X25519PrivateKey.generate()
    replace_file(path, f"{_encode_key(key.private_bytes_raw())}\n".encode())
    return key


def _encode_key(key: bytes) -> str:
    return base64.b64encode(key).decode()
