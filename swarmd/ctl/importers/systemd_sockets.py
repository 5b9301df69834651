"""Convert the socket units of a service to the sockets that its node holds."""

import posixpath
from typing import Any, Final

from swarmd.ctl.importers import systemd_syntax as syntax
from swarmd.ctl.importers.directives import UnsupportedValueError
from swarmd.ctl.importers.sources import ConversionError
from swarmd.ctl.importers.systemd_file import Unit
from swarmd.rules.networking import sockets
from swarmd.rules.networking.sockets import Address, TcpAddress, UnixAddress

HINTS: Final = {
    "Listen*": "only TCP and Unix stream sockets are passed",
    "FileDescriptorName": "sockets are passed in order, without LISTEN_FDNAMES",
    "DirectoryMode": "missing directories are created with mode 755",
}
_DEFAULT_MODE: Final = 0o666


def options(service: Unit) -> dict[str, Any]:
    """Return the service options for all socket units of a service."""
    addresses: list[Address] = []
    access: dict[str, str | None] = {}
    for unit in service.sockets:
        own, own_access = _addresses(unit), _access(unit)
        for address in own:
            # With BindIPv6Only=ipv6-only, a unit lists both 0.0.0.0 and ::, which covers both here.
            others = [other for other in addresses if sockets.overlap(address, other)]
            if not others or (isinstance(address, TcpAddress) and address.host == "::"):
                addresses = [*(other for other in addresses if other not in others), address]
        if any(isinstance(address, UnixAddress) for address in own):
            if access and access != own_access:
                unit.warn("gets the owner and mode of the service's first Unix socket")
            access = access or own_access
    if not addresses:
        return {}
    uses_stdin = [item.value for item in service.service.peek("StandardInput")][-1:] == ["socket"]
    if uses_stdin:
        if len(addresses) > 1:
            raise ConversionError("StandardInput=socket needs exactly one socket", service.location)
        service.service.consume("StandardInput")
    service.service.consume("Sockets")
    return {"socket": list(map(str, addresses)), **access, "socket_stdin": uses_stdin or None}


def _addresses(unit: Unit) -> list[Address]:
    section = unit.sections["Socket"]
    section.consume("Backlog", "RemoveOnStop")  # The backlog is the kernel's maximum.
    section.accept("BindIPv6Only", ("default", "both"))
    addresses = []
    for directive in section.take_list("ListenStream"):
        with section.converting(directive):
            addresses.append(_address(unit.expand(directive.value)))
    return addresses


def _address(text: str) -> Address:
    if text.startswith(("@", "vsock")) or "%" in text or "," in text:
        raise UnsupportedValueError("only IP addresses and paths without a comma are supported")
    if text.startswith("/"):
        return sockets.parse(posixpath.normpath(text))
    return sockets.parse(f"[::]:{text}" if text.isdecimal() else text)


def _access(unit: Unit) -> dict[str, str | None]:
    """Return the owner and mode. Unlike a node, systemd does not default to the service's user."""
    section = unit.sections["Socket"]
    user = section.parse(unit.expand, "SocketUser") or ("" if unit.account else "root")
    group = section.parse(unit.expand, "SocketGroup")
    mode = section.parse(syntax.mode, "SocketMode")
    return {
        "socket_owner": f"{user}:{group}" if group else user or None,
        "socket_mode": f"{(_DEFAULT_MODE if mode is None else mode) & 0o777:03o}",
    }
