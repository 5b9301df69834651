"""Port flags into a service's endpoint (pure): SwarmKit's --ports, and Docker's --publish."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import labels, listening, routing_mesh
from swarmd.ctl.commands.service.flags.list_flags import labels_from_flags
from swarmd.ctl.values import flatten, is_long_syntax, parse_long_syntax

_Mode: Final = api.PortConfig.PublishMode
_PROTOCOLS: Final = dict(api.PortConfig.Protocol.items())
_Key = tuple[int, int, int | None]
_FIELDS: Final = ("published", "target", "protocol", "mode", "host_ip")
_HIGHEST: Final = 65535
_SHORT: Final = re.compile(
    r"(?:(?P<where>[A-Za-z0-9][\w.-]*):(?=\d+(?:-\d+)?:))?(?:(?P<published>\d+)(?:-(?P<last>\d+))?:)?"
    r"(?P<target>\d+)(?:-(?P<target_last>\d+))?(?:/(?P<protocol>\w+))?"
)


def merge_ports(spec: api.ServiceSpec, given: Mapping[str, Any]) -> None:
    """Change the ports by what was given; raises BadParameter."""
    before = set(map(listening.key, spec.endpoint.ports))
    if "ports" in given:
        del spec.endpoint.ports[:]
        spec.endpoint.ports.extend(map(_port, flatten(given["ports"])))
    if "endpoint_mode" in given:
        mode = given["endpoint_mode"].upper()
        spec.endpoint.mode = api.EndpointSpec.ResolutionMode.Value(mode)
    if "publish_rm" in given:
        gone = {key for text in given["publish_rm"] for key in _removed(text)}
        kept = [port for port in spec.endpoint.ports if gone.isdisjoint(_keys(port))]
        if len(kept) != len(spec.endpoint.ports):  # to write none would set the endpoint
            del spec.endpoint.ports[:]
            spec.endpoint.ports.extend(kept)
    added = [
        (port, _where(text))
        for text in given.get("publish_add", ())
        for port in parse_publish(text)
    ]
    for port, _ in added:
        if port not in spec.endpoint.ports:
            spec.endpoint.ports.append(port)
    removed = before - set(map(listening.key, spec.endpoint.ports))
    if added or removed:
        listening.set_on(spec, dict.fromkeys(removed, "") | _addresses(added, given))


def _addresses(
    added: Iterable[tuple[api.PortConfig, str]], given: Mapping[str, Any]
) -> dict[str, str]:
    """Return the bind addresses of new ports. A port without one cannot override `--listen`."""
    try:
        addresses = listening.collect_addresses(added)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--publish") from error
    has_listen = "listen" in given or labels.LISTEN in labels_from_flags(given)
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


def _keys(port: api.PortConfig) -> tuple[_Key, _Key]:
    """What a port is known by: its target in that mode, and in any."""
    return (
        (port.target_port, port.protocol, port.publish_mode),
        (port.target_port, port.protocol, None),
    )


def _removed(text: str) -> list[_Key]:
    """A port is taken out by its target: 80, 8080:80/udp, target=80, or target=80,mode=host."""
    names_mode = _has_mode(text, "--publish-rm")
    return [_keys(port)[0 if names_mode else 1] for port in parse_publish(text, "--publish-rm")]


def parse_publish(text: str, flag: str = "--publish") -> list[api.PortConfig]:
    """[127.0.0.1:]8080:80[/udp], or published=8080,target=80,protocol=udp,mode=host.

    Ranges are many ports.
    """
    return [_long(text, flag)] if is_long_syntax(text) else _short(text, flag)


def _where(text: str, flag: str = "--publish") -> str:
    """The address or interface at which it is to be open; empty for every one."""
    if is_long_syntax(text):
        found = dict(parse_long_syntax(text, flag, _FIELDS))
        where, published_port = found.get("host_ip", ""), found.get("published", "")
    else:
        match = _SHORT.fullmatch(text)
        where, published_port = (match["where"] or "", match["published"]) if match else ("", "")
    if where and not listening.is_bind_address(where):
        raise click.BadParameter(
            f"{text!r}: {where} is neither an IPv4 address nor an interface", param_hint=flag
        )
    if where and not int(published_port or 0):
        raise click.BadParameter(f"{text!r}: name the port that is to be open", param_hint=flag)
    return where


def _long(text: str, flag: str) -> api.PortConfig:
    found = dict(parse_long_syntax(text, flag, _FIELDS))
    if "target" not in found:
        raise click.BadParameter(f"{text!r} has no target=PORT", param_hint=flag)
    mode = found.get("mode", "ingress").upper()
    if mode not in _Mode.keys():  # noqa: SIM118 - an enum, no dict
        raise click.BadParameter(f"{found['mode']!r} is not ingress or host", param_hint=flag)
    return api.PortConfig(
        protocol=_protocol(found.get("protocol"), flag),
        target_port=_number(found["target"], flag),
        published_port=_number(found.get("published", "0"), flag),
        publish_mode=_Mode.Value(mode),
    )


def _short(text: str, flag: str) -> list[api.PortConfig]:
    match = _SHORT.fullmatch(text)
    if match is None:
        raise click.BadParameter(
            f"{text!r} is not [[ADDRESS:]PUBLISHED:]TARGET[/protocol]",
            param_hint=flag,
        )
    first = _number(match["published"] or "0", flag)
    count = _number(match["last"] or str(first), flag) - first + 1
    target = _number(match["target"], flag)
    targets = _number(match["target_last"] or str(target), flag) - target + 1
    if count < 1 or targets < 1 or (targets > 1 and first and count != targets):
        raise click.BadParameter(f"{text!r}: the ranges do not fit", param_hint=flag)
    protocol = _protocol(match["protocol"], flag)
    return [
        api.PortConfig(
            protocol=protocol,
            target_port=target + (number if targets > 1 else 0),
            published_port=first + number if first else 0,
        )
        for number in range(max(count, targets))
    ]


def _number(text: str, flag: str) -> int:
    if not text.isdecimal() or int(text) > _HIGHEST:
        raise click.BadParameter(f"{text!r} is not a valid port", param_hint=flag)
    return int(text)


def _protocol(text: str | None, flag: str) -> api.PortConfig.Protocol.ValueType:
    name = (text or "tcp").upper()
    if name not in _PROTOCOLS:
        raise click.BadParameter(f"{text!r} is not tcp, udp or sctp", param_hint=flag)
    return _PROTOCOLS[name]


def _port(text: str) -> api.PortConfig:
    """name:port[/protocol][:node port]: published on the node, as all of SwarmKit's are."""
    match = re.fullmatch(r"([^:]*):(\d+)(?:/(\w+))?(?::(\d+)(?:/(\w+))?)?", text)
    if match is None:
        raise click.BadParameter(
            f"{text!r} is not name:port[/protocol][:node port]", param_hint="--ports"
        )
    name, target, protocol, node_port, again = match.groups()
    if again and (protocol or "tcp").lower() != again.lower():
        raise click.BadParameter(f"{text!r} names two protocols", param_hint="--ports")
    return api.PortConfig(
        name=name,
        protocol=_protocol(protocol, "--ports"),
        target_port=_number(target, "--ports"),
        published_port=_number(node_port or "0", "--ports"),
        publish_mode=_Mode.HOST,
    )
