"""sd_notify: report our state to systemd, or to another parent that sets NOTIFY_SOCKET."""

import os
import socket
from collections.abc import Mapping
from typing import Final

from swarmd.common import logs

log = logs.get_logger(__name__)
EXTEND_INTERVAL_SECONDS: Final = 1.0
_EXTENSION_USEC: Final = 120_000_000


def extend_timeout() -> None:
    """Extend systemd's current start or stop timeout. Call this repeatedly while waiting."""
    notify(EXTEND_TIMEOUT_USEC=str(_EXTENSION_USEC))


def notify(environment: Mapping[str, str] = os.environ, /, **state: str) -> None:
    """Send assignments such as READY="1" if NOTIFY_SOCKET is set. Errors are only logged."""
    address = environment.get("NOTIFY_SOCKET", "")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    text = "\n".join(f"{name}={' '.join(value.splitlines())}" for name, value in state.items())
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
            channel.setblocking(False)
            channel.sendto(text.encode(errors="replace"), address)
    except OSError as error:
        log.warning("cannot notify systemd", extra=logs.fields(socket=address, reason=error))
