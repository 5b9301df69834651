"""Networks: as lists and inspect show them, as tasks are on them, and how one is asked for."""

from collections.abc import Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import addresses, networks
from swarmd.docker_json.field_codecs import (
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
from swarmd.docker_json.shared_types import ANNOTATIONS, DRIVER, META
from swarmd.docker_json.tables import Field, JsonObject, Location, Table, from_json, lowercase_keys
from swarmd.errors import InvalidArgumentError

_IPV4_SINCE: Final = 48
_IPAM_CONFIG: Final[Table] = (
    Field("Subnet", "subnet", STRING),
    Field("Range", "range", STRING),
    Field("Gateway", "gateway", STRING),
)
_IPAM: Final[Table] = (
    Field("Driver", "driver", Object(DRIVER), kept=True),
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
    Field("Spec", "spec", Object(_SPEC), kept=True),
    Field("DriverState", "driver_state", Object(DRIVER), kept=True),
    Field("IPAMOptions", "ipam", Object(_IPAM)),
)
NETWORK_ATTACHMENT: Final[Table] = (
    Field("Network", "network", Object(_ATTACHED_NETWORK), kept=True),
    Field("Addresses", "addresses", STRINGS),
)


def network_to_full_json(one: api.Network) -> JsonObject:
    """All that swarmctl shows; where nothing is allocated yet, what was asked for."""
    configs = one.ipam.configs or one.spec.ipam.configs
    return {
        "Name": one.spec.annotations.name,
        "Id": one.id,
        "ID": one.id,
        "Created": GoTime(one.meta.created_at.ToJsonString()),
        "Scope": "swarm",
        "Driver": networks.shown_driver(one),
        "IPAM": {
            "Driver": one.ipam.driver.name or one.spec.ipam.driver.name,
            "Config": [
                {"Subnet": each.subnet, "IPRange": each.range, "Gateway": each.gateway}
                for each in configs
            ],
        },
        "Internal": one.spec.internal,
        "Attachable": one.spec.attachable,
        "Ingress": one.spec.ingress,
        "Options": dict(one.driver_state.options or one.spec.driver_config.options),
        "Labels": dict(one.spec.annotations.labels),
    }


def network_to_json(one: api.Network, minor: int, *, inspected: bool = False) -> JsonObject:
    """A network for a client of API 1.`minor`."""
    made = network_to_full_json(one)
    del made["ID"]
    pools = [{name: text for name, text in each.items() if text} for each in made["IPAM"]["Config"]]
    for pool, config in zip(pools, one.ipam.configs or one.spec.ipam.configs, strict=True):
        if config.reserved:
            pool["AuxiliaryAddresses"] = dict(config.reserved)
    made |= {
        "Created": format_time(one.meta.created_at),
        "EnableIPv6": one.spec.ipv6_enabled,
        "IPAM": {
            "Driver": made["IPAM"]["Driver"] or "default",
            "Options": dict(one.ipam.driver.options) or None,
            "Config": pools,
        },
        "Ingress": networks.is_ingress(one),
        "ConfigFrom": {"Network": one.spec.network},
        "ConfigOnly": False,
        "Containers": {} if inspected else None,
        "Options": made["Options"] or None,
        "Labels": made["Labels"] or None,
    }
    if minor >= _IPV4_SINCE:
        made["EnableIPv4"] = True
    return made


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


def read_network(given: Any, warnings: list[str]) -> api.NetworkSpec:
    """What POST /networks/create asks for; raises InvalidArgumentError."""
    spec = api.NetworkSpec()
    place = Location(warnings, "NetworkCreate")
    # Duplicate names are always rejected, so CheckDuplicate needs no handling.
    from_json(_NEW, spec, given, place, ("CheckDuplicate", "ConfigFrom", "EnableIPv4", "Scope"))
    _check_supported(lowercase_keys(given), spec)
    spec.driver_config.SetInParent()
    if name := lowercase_keys(lowercase_keys(given).get("configfrom")).get("network"):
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
