"""A volume's flags into its spec, and a volume as it is shown (pure)."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import volumes
from swarmd.ctl.output.render import format_age, format_size
from swarmd.ctl.values import parse_bytes, parse_options, parse_pairs
from swarmd.docker_json.enums import (
    PUBLISH_STATES,
    VOLUME_AVAILABILITIES,
    VOLUME_SCOPES,
    VOLUME_SHARINGS,
)

TITLES: Final = {
    "ID": "ID",
    "Name": "VOLUME NAME",
    "Group": "GROUP",
    "Driver": "DRIVER",
    "Scope": "SCOPE",
    "Availability": "AVAILABILITY",
    "Status": "STATUS",
    "Labels": "LABELS",
}
DEFAULT_COLUMNS: Final = ("Name", "Group", "Driver", "Availability", "Status")


def new_volume_name(argument: str | None, flag: str | None, driver: str | None) -> str:
    """Its name, by whichever way it was given; raises click.UsageError."""
    if argument and flag:
        raise click.UsageError("a volume has one name: give it as an argument or by --name")
    if not (argument or flag):
        raise click.UsageError("a volume needs a name")
    if not driver:
        raise click.UsageError("a cluster volume is of a CSI plugin: name it by --driver")
    return argument or flag or ""


def build_spec(name: str, given: Mapping[str, Any], secrets: Mapping[str, str]) -> api.VolumeSpec:
    """What `volume create` asks for; `secrets` are ids by the plugin's keys."""
    made = api.VolumeSpec(
        annotations=api.Annotations(name=name, labels=parse_options(given["label"])),
        group=given["group"],
        driver=api.Driver(name=given["driver"], options=parse_pairs(given["opt"], "--opt")),
        access_mode=_access_mode(given),
        secrets=[api.VolumeSecret(key=key, secret=secrets[key]) for key in sorted(secrets)],
        availability=volumes.AVAILABILITIES[given["availability"]],
    )
    for field, flag in (("required_bytes", "--required-bytes"), ("limit_bytes", "--limit-bytes")):
        if given[field]:
            setattr(made.capacity_range, field, parse_bytes(given[field], flag))
    where = made.AccessibilityRequirements
    where.requisite.extend(_topologies(given["topology_required"], "--topology-required"))
    where.preferred.extend(_topologies(given["topology_preferred"], "--topology-preferred"))
    if not (where.requisite or where.preferred):
        made.ClearField("AccessibilityRequirements")
    return made


def _access_mode(given: Mapping[str, Any]) -> api.VolumeAccessMode:
    mode = api.VolumeAccessMode(
        scope=volumes.SCOPES[given["scope"]], sharing=volumes.SHARINGS[given["sharing"]]
    )
    if given["type"] == "block":
        mode.block.SetInParent()
    else:
        mode.mount.SetInParent()
    return mode


def _topologies(texts: Iterable[str], flag: str) -> list[api.Topology]:
    """Each of them region=R1,zone=Z1."""
    if "" in texts:
        raise click.BadParameter("a topology is KEY=VALUE,…", param_hint=flag)
    return [api.Topology(segments=parse_pairs(text.split(","), flag)) for text in texts]


def volume_fields(one: api.Volume) -> dict[str, Any]:
    """Of a line of `volume ls`, and of its templates."""
    labels = sorted(one.spec.annotations.labels.items())
    return {
        "ID": one.id,
        "Name": one.spec.annotations.name,
        "Group": one.spec.group,
        "Driver": one.spec.driver.name,
        "Scope": "global",
        "Availability": VOLUME_AVAILABILITIES.name(one.spec.availability),
        "Status": volumes.status(one),
        "Labels": ",".join(f"{key}={value}" for key, value in labels),
    }


def volume_details(one: api.Volume, nodes: Mapping[str, str]) -> dict[str, Any]:
    """What `volume inspect` tells people; `nodes` are names by id."""
    mode, wanted, info = one.spec.access_mode, one.spec.capacity_range, one.volume_info
    return {
        "ID": one.id,
        "Name": one.spec.annotations.name,
        "Labels": dict(sorted(one.spec.annotations.labels.items())),
        "Created": format_age(one.meta.created_at),
        "Group": one.spec.group,
        "Status": volumes.status(one),
        "Error": volumes.failure(one),
        "Availability": VOLUME_AVAILABILITIES.name(one.spec.availability),
        "Driver": one.spec.driver.name,
        "Options": dict(sorted(one.spec.driver.options.items())),
        "Access": {
            "Type": mode.WhichOneof("access_type"),
            "Scope": VOLUME_SCOPES.name(mode.scope),
            "Sharing": VOLUME_SHARINGS.name(mode.sharing),
        },
        "Secrets": [f"{each.key}={each.secret}" for each in one.spec.secrets],
        "Required": format_size(wanted.required_bytes) if wanted.required_bytes else "",
        "Limit": format_size(wanted.limit_bytes) if wanted.limit_bytes else "",
        "Size": format_size(info.capacity_bytes) if info.capacity_bytes else "",
        "Plugin's ID": info.volume_id,
        "Accessible from": [_topology(each) for each in info.accessible_topology],
        "Nodes": {
            nodes.get(each.node_id, each.node_id): " ".join(
                filter(None, (PUBLISH_STATES.name(each.state), each.message))
            )
            for each in one.publish_status
        },
    }


def _topology(one: api.Topology) -> str:
    return " ".join(f"{domain}={value}" for domain, value in sorted(one.segments.items()))
