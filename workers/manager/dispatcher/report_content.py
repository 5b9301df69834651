"""Validation of the content of agent reports, before they are stored.

Invalid values are replaced or dropped instead of being rejected: a rejection would end the session
of a node whose tasks may be healthy, and the agent would only send the same report again.
"""

import math
import re
from collections.abc import Callable, Mapping
from ipaddress import IPv4Network, ip_address, ip_network
from typing import Any, Final

from google.protobuf.message import Message

from swarmd import api
from swarmd.api import networks, times
from swarmd.common.logs import fields, get_logger

log = get_logger(__name__)

_MAX_HOSTNAME_LENGTH: Final = 255
_MAX_NAME_LENGTH: Final = 1_024
_MAX_PORT: Final = 65_535
_MAX_TIME: Final = 253_402_300_799  # the end of the year 9999
_CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028\u2029]")
_REPLACEMENT: Final = "\ufffd"
_IMAGE_ID: Final = re.compile(r"sha256:[0-9a-f]{64}")
_PORT: Final = re.compile(r"[0-9]{1,5}/[a-z]{3,4}")
_WIREGUARD_KEY: Final = re.compile(r"[A-Za-z0-9+/]{43}=")
# Managers parse these entries, and other nodes write them to their firewall and routing tables.
_PLUGIN_PARSERS: Final[Mapping[str, Callable[[str], object]]] = {
    networks.HOST_SUBNET: IPv4Network,
    networks.HOST_ROUTE: IPv4Network,
    networks.HOST_ADDRESS: lambda text: ip_network(text, strict=False),
    networks.DATA_PATH: ip_address,
    networks.WIREGUARD: _WIREGUARD_KEY.fullmatch,
}


def clean_description(node_id: str, reported: api.NodeDescription) -> api.NodeDescription:
    """Return a copy of the description that contains only valid values."""
    description = api.NodeDescription()
    description.CopyFrom(reported)
    _clean_names(description)
    description.hostname = description.hostname[:_MAX_HOSTNAME_LENGTH]
    _keep(description.engine.plugins, _is_valid_plugin)
    _keep(description.outages, lambda item: _is_time(item.alive_at) and _is_time(item.noticed_at))
    resources = description.resources
    _keep(resources.generic, _is_valid_resource)
    if resources.nano_cpus < 0 or resources.memory_bytes < 0:
        resources.nano_cpus = max(0, resources.nano_cpus)
        resources.memory_bytes = max(0, resources.memory_bytes)
    labels = description.engine.labels
    for key in [key for key in labels if _CONTROL.search(key) or "\0" in labels[key]]:
        del labels[key]
    if description != reported:
        changed = [
            f.name for f, value in reported.ListFields() if value != getattr(description, f.name)
        ]
        details = fields(node=node_id, parts=",".join(changed))
        log.warning("ignored invalid values in a node description", extra=details)
    return description


def clean_status(reported: api.TaskStatus, now: float) -> api.TaskStatus:
    """Return a copy of the task status that contains only valid values."""
    status = api.TaskStatus()
    status.CopyFrom(reported)
    # These may quote a program's output, so clients escape the other control characters.
    status.message = status.message.replace("\0", _REPLACEMENT)
    status.err = status.err.replace("\0", _REPLACEMENT)
    if not times.is_valid(status.timestamp):
        status.timestamp.CopyFrom(times.timestamp(now))
    _keep(status.local_exits, lambda item: _is_time(item.at) and math.isfinite(item.uptime_seconds))
    if not _is_time(status.listen_seconds):
        status.listen_seconds = 0
    _keep(status.served_ports, lambda name: bool(_PORT.fullmatch(name)))
    if not _IMAGE_ID.fullmatch(status.build.image_id):  # It can become a label of the service.
        status.ClearField("build")
    for ended in status.local_exits:
        _clean_names(ended)
    if status.HasField("container"):
        status.container.container_id = _clean_name(status.container.container_id)
        status.container.pid = max(0, status.container.pid)
    if status.HasField("port_status"):
        _clean_names(status.port_status)
        _keep(status.port_status.ports, _is_valid_port)
    return status


def _clean_names(message: Message) -> None:
    """Clean each string in the message and its submessages, except for those in maps."""
    for field, value in message.ListFields():
        if isinstance(value, str):
            setattr(message, field.name, _clean_name(value))
        elif field.message_type and not field.message_type.GetOptions().map_entry:
            for child in value if field.is_repeated else [value]:
                _clean_names(child)


def _clean_name(text: str) -> str:
    return _CONTROL.sub(_REPLACEMENT, text[:_MAX_NAME_LENGTH])


def _keep(entries: Any, is_valid: Callable[[Any], bool]) -> None:
    valid = list(filter(is_valid, entries))
    if len(valid) < len(entries):
        del entries[:]
        entries.extend(valid)


def _is_time(seconds: float) -> bool:
    return 0 <= seconds <= _MAX_TIME


def _is_valid_plugin(plugin: api.PluginDescription) -> bool:
    if (parse := _PLUGIN_PARSERS.get(plugin.type)) is None:
        return True
    try:
        return "%" not in plugin.name and parse(plugin.name) is not None  # a scope can be any text
    except ValueError:
        return False


def _is_valid_resource(resource: api.GenericResource) -> bool:
    return resource.HasField("resource") and resource.discrete_resource_spec.value >= 0


def _is_valid_port(port: api.PortConfig) -> bool:
    return (
        port.protocol in api.PortConfig.Protocol.values()
        and port.publish_mode in api.PortConfig.PublishMode.values()
        and max(port.target_port, port.published_port) <= _MAX_PORT
    )
