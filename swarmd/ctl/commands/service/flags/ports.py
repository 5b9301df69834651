"""Parse SwarmKit's --ports and Docker's --publish flags, and apply them to a service spec."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from swarmd import api
from swarmd.ctl.commands.service.flags.list_flags import labels_from_flags
from swarmd.ctl.values import flatten, is_long_syntax, parse_long_syntax
from swarmd.rules import labels
from swarmd.rules.networking import listening, routing_mesh

_Mode: Final = api.PortConfig.PublishMode
_PROTOCOLS: Final = dict(api.PortConfig.Protocol.items())
_Key = tuple[int, int, int | None]
_FIELDS: Final = ("published", "target", "protocol", "mode", "host_ip")
_MAX_PORT: Final = 65535
_SHORT_SYNTAX: Final = re.compile(
    r"(?:(?P<address>[A-Za-z0-9][\w.-]*):(?=\d+(?:-\d+)?:))?(?:(?P<published>\d+)(?:-(?P<last>\d+))?:)?"
    r"(?P<target>\d+)(?:-(?P<target_last>\d+))?(?:/(?P<protocol>\w+))?"
)


def merge_ports(spec: api.ServiceSpec, flags: Mapping[str, Any]) -> None:
    """Apply the port flags to the spec. Raise BadParameter for an invalid value."""
    before = set(map(listening.key, spec.endpoint.ports))
    if "ports" in flags:
        del spec.endpoint.ports[:]
        spec.endpoint.ports.extend(map(_parse_swarmkit_port, flatten(flags["ports"])))
    if "endpoint_mode" in flags:
        mode = flags["endpoint_mode"].upper()
        spec.endpoint.mode = api.EndpointSpec.ResolutionMode.Value(mode)
    if "publish_rm" in flags:
        removal_keys = {key for text in flags["publish_rm"] for key in _parse_removal(text)}
        kept = [port for port in spec.endpoint.ports if removal_keys.isdisjoint(_match_keys(port))]
        if len(kept) != len(spec.endpoint.ports):  # even an empty write would create `endpoint`
            del spec.endpoint.ports[:]
            spec.endpoint.ports.extend(kept)
    added = [
        (port, _parse_bind_address(text))
        for text in flags.get("publish_add", ())
        for port in parse_publish(text)
    ]
    for port, _ in added:
        if port not in spec.endpoint.ports:
            spec.endpoint.ports.append(port)
    removed = before - set(map(listening.key, spec.endpoint.ports))
    if added or removed:
        listening.update_label(spec, dict.fromkeys(removed, "") | _bind_addresses(added, flags))


def _bind_addresses(
    added: Iterable[tuple[api.PortConfig, str]], flags: Mapping[str, Any]
) -> dict[str, str]:
    """Return the bind addresses of new ports. A port without one cannot override `--listen`."""
    try:
        addresses = listening.collect_addresses(added)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--publish") from error
    has_listen = "listen" in flags or labels.LISTEN in labels_from_flags(flags)
    # All dynamic ports share the entry for port 0, so a new one must not open the others.
    return {
        port: address
        for port, address in addresses.items()
        if address or not (has_listen or port.startswith("0/"))
    }


def fall_back_to_host_mode(spec: api.ServiceSpec, texts: Iterable[str]) -> list[str]:
    """Switch the ports of `--publish` values without a mode to host mode; return the warnings."""
    implicit = [
        port for text in texts if not _has_mode(text, "--publish") for port in parse_publish(text)
    ]
    ports = spec.endpoint.ports
    warnings = routing_mesh.fall_back(port for port in ports if port in implicit)
    # An earlier update may have added the same port, which is then already in host mode.
    unique = list({port.SerializeToString(): port for port in ports}.values())
    del ports[:]
    ports.extend(unique)
    return warnings


def _has_mode(text: str, flag: str) -> bool:
    return is_long_syntax(text) and "mode" in dict(parse_long_syntax(text, flag, _FIELDS))


def _match_keys(port: api.PortConfig) -> tuple[_Key, _Key]:
    """Return the keys that match a port for removal, with and without its publish mode."""
    return (
        (port.target_port, port.protocol, port.publish_mode),
        (port.target_port, port.protocol, None),
    )


def _parse_removal(text: str) -> list[_Key]:
    """Parse a --publish-rm value, which matches by target port, protocol and optional mode."""
    has_mode = _has_mode(text, "--publish-rm")
    return [_match_keys(port)[0 if has_mode else 1] for port in parse_publish(text, "--publish-rm")]


def parse_publish(text: str, flag: str = "--publish") -> list[api.PortConfig]:
    """Parse a --publish value, expanding ranges into individual ports.

    The short syntax is `[127.0.0.1:]8080:80[/udp]`, and the long syntax is
    `published=8080,target=80,protocol=udp,mode=host`.
    """
    return [_parse_long(text, flag)] if is_long_syntax(text) else _parse_short(text, flag)


def _parse_bind_address(text: str, flag: str = "--publish") -> str:
    """Return the address or interface to bind to, or an empty string for all addresses."""
    if is_long_syntax(text):
        fields = dict(parse_long_syntax(text, flag, _FIELDS))
        address, published_port = fields.get("host_ip", ""), fields.get("published", "")
    else:
        match = _SHORT_SYNTAX.fullmatch(text)
        address, published_port = (
            (match["address"] or "", match["published"]) if match else ("", "")
        )
    if address and not listening.is_bind_address(address):
        raise click.BadParameter(
            f"{text!r}: {address} is neither an IPv4 address nor an interface", param_hint=flag
        )
    if address and not int(published_port or 0):
        raise click.BadParameter(
            f"{text!r}: a bind address requires a published port", param_hint=flag
        )
    return address


def _parse_long(text: str, flag: str) -> api.PortConfig:
    fields = dict(parse_long_syntax(text, flag, _FIELDS))
    if "target" not in fields:
        raise click.BadParameter(f"{text!r} has no target=PORT", param_hint=flag)
    mode = fields.get("mode", "ingress").upper()
    if mode not in _Mode.keys():  # noqa: SIM118 - a protobuf enum, not a dict
        raise click.BadParameter(f"{fields['mode']!r} is not ingress or host", param_hint=flag)
    return api.PortConfig(
        protocol=_parse_protocol(fields.get("protocol"), flag),
        target_port=_parse_port_number(fields["target"], flag),
        published_port=_parse_port_number(fields.get("published", "0"), flag),
        publish_mode=_Mode.Value(mode),
    )


def _parse_short(text: str, flag: str) -> list[api.PortConfig]:
    match = _SHORT_SYNTAX.fullmatch(text)
    if match is None:
        raise click.BadParameter(
            f"{text!r} is not [[ADDRESS:]PUBLISHED:]TARGET[/protocol]",
            param_hint=flag,
        )
    first = _parse_port_number(match["published"] or "0", flag)
    count = _parse_port_number(match["last"] or str(first), flag) - first + 1
    target = _parse_port_number(match["target"], flag)
    targets = _parse_port_number(match["target_last"] or str(target), flag) - target + 1
    if count < 1 or targets < 1 or (targets > 1 and first and count != targets):
        raise click.BadParameter(
            f"{text!r}: port ranges must be ascending and of equal length", param_hint=flag
        )
    protocol = _parse_protocol(match["protocol"], flag)
    return [
        api.PortConfig(
            protocol=protocol,
            target_port=target + (offset if targets > 1 else 0),
            published_port=first + offset if first else 0,
        )
        for offset in range(max(count, targets))
    ]


def _parse_port_number(text: str, flag: str) -> int:
    if not text.isdecimal() or int(text) > _MAX_PORT:
        raise click.BadParameter(f"{text!r} is not a valid port", param_hint=flag)
    return int(text)


def _parse_protocol(text: str | None, flag: str) -> api.PortConfig.Protocol.ValueType:
    name = (text or "tcp").upper()
    if name not in _PROTOCOLS:
        raise click.BadParameter(f"{text!r} is not tcp, udp or sctp", param_hint=flag)
    return _PROTOCOLS[name]


def _parse_swarmkit_port(text: str) -> api.PortConfig:
    """Parse `name:port[/protocol][:node port]`, which always publishes in host mode."""
    match = re.fullmatch(r"([^:]*):(\d+)(?:/(\w+))?(?::(\d+)(?:/(\w+))?)?", text)
    if match is None:
        raise click.BadParameter(
            f"{text!r} is not name:port[/protocol][:node port]", param_hint="--ports"
        )
    name, target, protocol, node_port, node_protocol = match.groups()
    if node_protocol and (protocol or "tcp").lower() != node_protocol.lower():
        raise click.BadParameter(f"{text!r} specifies two protocols", param_hint="--ports")
    return api.PortConfig(
        name=name,
        protocol=_parse_protocol(protocol, "--ports"),
        target_port=_parse_port_number(target, "--ports"),
        published_port=_parse_port_number(node_port or "0", "--ports"),
        publish_mode=_Mode.HOST,
    )
