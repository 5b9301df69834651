"""Conversion of networks, network attachments and network create requests."""

from collections.abc import Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import networks
from swarmd.errors import InvalidArgumentError
from swarmd.features.docker_json.field_codecs import (
    BOOL,
    STRING,
    STRING_MAP,
    STRINGS,
    Computed,
    GoTime,
    Object,
    Objects,
    format_time,
)
from swarmd.features.docker_json.shared_types import ANNOTATIONS, DRIVER, META
from swarmd.features.docker_json.tables import (
    Field,
    JsonObject,
    Location,
    Table,
    from_json,
    lowercase_keys,
)
from swarmd.rules.networking import addresses

_IPV4_SINCE: Final = 48
_IPAM_CONFIG: Final[Table] = (
    Field("Subnet", "subnet", STRING),
    Field("Range", "range", STRING),
    Field("Gateway", "gateway", STRING),
)
_IPAM: Final[Table] = (
    Field("Driver", "driver", Object(DRIVER), always=True),
    Field("Configs", "configs", Objects(_IPAM_CONFIG)),
)


def _config_from(spec: Any) -> JsonObject | None:
    return {"Network": spec.network} if spec.network else None


_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("DriverConfiguration", "driver_config", Object(DRIVER)),
    Field("IPv6Enabled", "ipv6_enabled", BOOL),
    Field("Internal", "internal", BOOL),
    Field("Attachable", "attachable", BOOL),
    Field("Ingress", "ingress", BOOL),
    Field("IPAMOptions", "ipam", Object(_IPAM)),
    Field("ConfigFrom", "", Computed(_config_from)),
    Field("Scope", "", Computed(lambda _: "swarm")),
)
_ATTACHED_NETWORK: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC), always=True),
    Field("DriverState", "driver_state", Object(DRIVER), always=True),
    Field("IPAMOptions", "ipam", Object(_IPAM)),
)
NETWORK_ATTACHMENT: Final[Table] = (
    Field("Network", "network", Object(_ATTACHED_NETWORK), always=True),
    Field("Addresses", "addresses", STRINGS),
)


def network_to_full_json(network: api.Network) -> JsonObject:
    """Return the full form of a network, using the spec for values that are not yet allocated."""
    configs = network.ipam.configs or network.spec.ipam.configs
    return {
        "Name": network.spec.annotations.name,
        "Id": network.id,
        "ID": network.id,
        "Created": GoTime(network.meta.created_at.ToJsonString()),
        "Scope": "swarm",
        "Driver": networks.shown_driver(network),
        "IPAM": {
            "Driver": network.ipam.driver.name or network.spec.ipam.driver.name,
            "Config": [
                {"Subnet": pool.subnet, "IPRange": pool.range, "Gateway": pool.gateway}
                for pool in configs
            ],
        },
        "Internal": network.spec.internal,
        "Attachable": network.spec.attachable,
        "Ingress": network.spec.ingress,
        "Options": dict(network.driver_state.options or network.spec.driver_config.options),
        "Labels": dict(network.spec.annotations.labels),
    }


def network_to_json(network: api.Network, minor: int, *, inspected: bool = False) -> JsonObject:
    """Return a network as JSON for API version 1.`minor`."""
    result = network_to_full_json(network)
    del result["ID"]
    pools = [
        {name: text for name, text in pool.items() if text} for pool in result["IPAM"]["Config"]
    ]
    for pool, config in zip(pools, network.ipam.configs or network.spec.ipam.configs, strict=True):
        if config.reserved:
            pool["AuxiliaryAddresses"] = dict(config.reserved)
    result |= {
        "Created": format_time(network.meta.created_at),
        "EnableIPv6": network.spec.ipv6_enabled,
        "IPAM": {
            "Driver": result["IPAM"]["Driver"] or "default",
            "Options": dict(network.ipam.driver.options) or None,
            "Config": pools,
        },
        "Ingress": networks.is_ingress(network),
        "ConfigFrom": {"Network": network.spec.network},
        "ConfigOnly": False,
        "Containers": {} if inspected else None,
        "Options": result["Options"] or None,
        "Labels": result["Labels"] or None,
    }
    if minor >= _IPV4_SINCE:
        result["EnableIPv4"] = True
    return result


_NEW_POOL: Final[Table] = (
    Field("Subnet", "subnet", STRING),
    Field("IPRange", "range", STRING),
    Field("Gateway", "gateway", STRING),
    Field("AuxiliaryAddresses", "reserved", STRING_MAP),
)
_NEW_IPAM: Final[Table] = (
    Field("Driver", "driver.name", STRING),
    Field("Options", "driver.options", STRING_MAP),
    Field("Config", "configs", Objects(_NEW_POOL)),
)
_NEW: Final[Table] = (
    Field("Name", "annotations.name", STRING),
    Field("Labels", "annotations.labels", STRING_MAP),
    Field("Driver", "driver_config.name", STRING),
    Field("Options", "driver_config.options", STRING_MAP),
    Field("EnableIPv6", "ipv6_enabled", BOOL),
    Field("Internal", "internal", BOOL),
    Field("Attachable", "attachable", BOOL),
    Field("Ingress", "ingress", BOOL),
    Field("IPAM", "ipam", Object(_NEW_IPAM)),
)


def read_network(data: Any, warnings: list[str]) -> api.NetworkSpec:
    """Parse the body of POST /networks/create. Raises InvalidArgumentError."""
    spec = api.NetworkSpec()
    location = Location(warnings, "NetworkCreate")
    # Duplicate names are always rejected, so CheckDuplicate needs no handling.
    from_json(_NEW, spec, data, location, ("CheckDuplicate", "ConfigFrom", "EnableIPv4", "Scope"))
    _check_supported(lowercase_keys(data), spec)
    spec.driver_config.SetInParent()
    if name := lowercase_keys(lowercase_keys(data).get("configfrom")).get("network"):
        spec.network = str(name)
    if spec.HasField("ipam") and not spec.ipam.driver.name:
        spec.ipam.driver.name = "default"
    return spec


def _check_supported(values: Mapping[str, Any], spec: api.NetworkSpec) -> None:
    if values.get("enableipv4") is False:
        raise InvalidArgumentError("IPv4 cannot be disabled on a swarm network")
    if values.get("configonly"):
        raise InvalidArgumentError("a config-only network requires a Docker Engine on this node")
    if (scope := values.get("scope")) not in (None, "", "swarm", "global"):
        raise InvalidArgumentError(f'invalid scope "{scope}" for a swarm network: use "swarm"')
    for config in spec.ipam.configs:
        for name, address in config.reserved.items():
            if addresses.parse(address) is None:
                raise InvalidArgumentError(
                    f"auxiliary address {name}={address} is not an IP address"
                )
