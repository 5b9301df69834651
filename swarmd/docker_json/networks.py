"""Networks: as lists and inspect show them, as tasks are on them, and how one is asked for."""

from collections.abc import Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import addresses, networks
from swarmd.docker_json.kinds import (
    FLAG,
    PAIRS,
    TEXT,
    TEXTS,
    Object,
    Objects,
    Told,
    When,
    when,
)
from swarmd.docker_json.pieces import ANNOTATIONS, DRIVER, META
from swarmd.docker_json.tables import Field, Place, Shape, Table, fill, lowered
from swarmd.errors import InvalidArgumentError

_IPV4_SINCE: Final = 48
_IPAM_CONFIG: Final[Table] = (
    Field("Subnet", "subnet", TEXT),
    Field("Range", "range", TEXT),
    Field("Gateway", "gateway", TEXT),
)
_IPAM: Final[Table] = (
    Field("Driver", "driver", Object(DRIVER), kept=True),
    Field("Configs", "configs", Objects(_IPAM_CONFIG)),
)


def _config_from(spec: Any) -> Shape | None:
    return {"Network": spec.network} if spec.network else None


_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("DriverConfiguration", "driver_config", Object(DRIVER)),
    Field("IPv6Enabled", "ipv6_enabled", FLAG),
    Field("Internal", "internal", FLAG),
    Field("Attachable", "attachable", FLAG),
    Field("Ingress", "ingress", FLAG),
    Field("IPAMOptions", "ipam", Object(_IPAM)),
    Field("ConfigFrom", "", Told(_config_from)),
    Field("Scope", "", Told(lambda _: "swarm")),
)
_ATTACHED_NETWORK: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC), kept=True),
    Field("DriverState", "driver_state", Object(DRIVER), kept=True),
    Field("IPAMOptions", "ipam", Object(_IPAM)),
)
ATTACHED: Final[Table] = (
    Field("Network", "network", Object(_ATTACHED_NETWORK), kept=True),
    Field("Addresses", "addresses", TEXTS),
)


def whole_network(one: api.Network) -> Shape:
    """All that swarmctl shows; where nothing is allocated yet, what was asked for."""
    configs = one.ipam.configs or one.spec.ipam.configs
    return {
        "Name": one.spec.annotations.name,
        "Id": one.id,
        "ID": one.id,
        "Created": When(one.meta.created_at.ToJsonString()),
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


def network(one: api.Network, minor: int, *, inspected: bool = False) -> Shape:
    """A network for a client of API 1.`minor`."""
    made = whole_network(one)
    del made["ID"]
    pools = [{name: text for name, text in each.items() if text} for each in made["IPAM"]["Config"]]
    for pool, config in zip(pools, one.ipam.configs or one.spec.ipam.configs, strict=True):
        if config.reserved:
            pool["AuxiliaryAddresses"] = dict(config.reserved)
    made |= {
        "Created": when(one.meta.created_at),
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
    Field("Subnet", "subnet", TEXT),
    Field("IPRange", "range", TEXT),
    Field("Gateway", "gateway", TEXT),
    Field("AuxiliaryAddresses", "reserved", PAIRS),
)
_NEW_IPAM: Final[Table] = (
    Field("Driver", "driver.name", TEXT),
    Field("Options", "driver.options", PAIRS),
    Field("Config", "configs", Objects(_NEW_POOL)),
)
_NEW: Final[Table] = (
    Field("Name", "annotations.name", TEXT),
    Field("Labels", "annotations.labels", PAIRS),
    Field("Driver", "driver_config.name", TEXT),
    Field("Options", "driver_config.options", PAIRS),
    Field("EnableIPv6", "ipv6_enabled", FLAG),
    Field("Internal", "internal", FLAG),
    Field("Attachable", "attachable", FLAG),
    Field("Ingress", "ingress", FLAG),
    Field("IPAM", "ipam", Object(_NEW_IPAM)),
)


def read_network(given: Any, warnings: list[str]) -> api.NetworkSpec:
    """What POST /networks/create asks for; raises InvalidArgumentError."""
    spec = api.NetworkSpec()
    place = Place(warnings, "NetworkCreate")
    # Duplicate names are always rejected, so CheckDuplicate needs no handling.
    fill(_NEW, spec, given, place, ("CheckDuplicate", "ConfigFrom", "EnableIPv4", "Scope"))
    _check_supported(lowered(given), spec)
    spec.driver_config.SetInParent()
    if name := lowered(lowered(given).get("configfrom")).get("network"):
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
