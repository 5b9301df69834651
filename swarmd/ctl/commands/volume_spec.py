"""Build volume specs from flags, and format volumes for output."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from swarmd import api
from swarmd.ctl.output.render import format_age, format_size
from swarmd.ctl.values import parse_bytes, parse_options, parse_pairs
from swarmd.features.docker_json.enums import (
    PUBLISH_STATES,
    VOLUME_AVAILABILITIES,
    VOLUME_SCOPES,
    VOLUME_SHARINGS,
)
from swarmd.rules import volumes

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
    """Return the name from the argument or --name. Raise UsageError without a name and driver."""
    if argument and flag:
        raise click.UsageError("--name conflicts with the VOLUME argument")
    if not (argument or flag):
        raise click.UsageError("a volume needs a name")
    if not driver:
        raise click.UsageError("a cluster volume requires a CSI plugin: use --driver")
    return argument or flag or ""


def build_spec(name: str, flags: Mapping[str, Any], secrets: Mapping[str, str]) -> api.VolumeSpec:
    """Build the spec for `volume create`. `secrets` maps the plugin's keys to secret IDs."""
    spec = api.VolumeSpec(
        annotations=api.Annotations(name=name, labels=parse_options(flags["label"])),
        group=flags["group"],
        driver=api.Driver(name=flags["driver"], options=parse_pairs(flags["opt"], "--opt")),
        access_mode=_access_mode(flags),
        secrets=[api.VolumeSecret(key=key, secret=secrets[key]) for key in sorted(secrets)],
        availability=volumes.AVAILABILITIES[flags["availability"]],
    )
    for field, flag in (("required_bytes", "--required-bytes"), ("limit_bytes", "--limit-bytes")):
        if flags[field]:
            setattr(spec.capacity_range, field, parse_bytes(flags[field], flag))
    requirements = spec.AccessibilityRequirements
    requirements.requisite.extend(
        _parse_topologies(flags["topology_required"], "--topology-required")
    )
    requirements.preferred.extend(
        _parse_topologies(flags["topology_preferred"], "--topology-preferred")
    )
    if not (requirements.requisite or requirements.preferred):
        spec.ClearField("AccessibilityRequirements")
    return spec


def _access_mode(flags: Mapping[str, Any]) -> api.VolumeAccessMode:
    mode = api.VolumeAccessMode(
        scope=volumes.SCOPES[flags["scope"]], sharing=volumes.SHARINGS[flags["sharing"]]
    )
    if flags["type"] == "block":
        mode.block.SetInParent()
    else:
        mode.mount.SetInParent()
    return mode


def _parse_topologies(texts: Iterable[str], flag: str) -> list[api.Topology]:
    """Parse topologies such as `region=R1,zone=Z1`."""
    if "" in texts:
        raise click.BadParameter("a topology must be KEY=VALUE,…", param_hint=flag)
    return [api.Topology(segments=parse_pairs(text.split(","), flag)) for text in texts]


def volume_fields(volume: api.Volume) -> dict[str, Any]:
    """Return the fields for a `volume ls` row or template."""
    labels = sorted(volume.spec.annotations.labels.items())
    return {
        "ID": volume.id,
        "Name": volume.spec.annotations.name,
        "Group": volume.spec.group,
        "Driver": volume.spec.driver.name,
        "Scope": "global",
        "Availability": VOLUME_AVAILABILITIES.name(volume.spec.availability),
        "Status": volumes.status(volume),
        "Labels": ",".join(f"{key}={value}" for key, value in labels),
    }


def volume_details(volume: api.Volume, nodes: Mapping[str, str]) -> dict[str, Any]:
    """Return the fields for `volume inspect`. `nodes` maps node IDs to names."""
    mode, capacity, info = volume.spec.access_mode, volume.spec.capacity_range, volume.volume_info
    return {
        "ID": volume.id,
        "Name": volume.spec.annotations.name,
        "Labels": dict(sorted(volume.spec.annotations.labels.items())),
        "Created": format_age(volume.meta.created_at),
        "Group": volume.spec.group,
        "Status": volumes.status(volume),
        "Error": volumes.failure(volume),
        "Availability": VOLUME_AVAILABILITIES.name(volume.spec.availability),
        "Driver": volume.spec.driver.name,
        "Options": dict(sorted(volume.spec.driver.options.items())),
        "Access": {
            "Type": mode.WhichOneof("access_type"),
            "Scope": VOLUME_SCOPES.name(mode.scope),
            "Sharing": VOLUME_SHARINGS.name(mode.sharing),
        },
        "Secrets": [f"{ref.key}={ref.secret}" for ref in volume.spec.secrets],
        "Required": format_size(capacity.required_bytes) if capacity.required_bytes else "",
        "Limit": format_size(capacity.limit_bytes) if capacity.limit_bytes else "",
        "Size": format_size(info.capacity_bytes) if info.capacity_bytes else "",
        "CSI Volume ID": info.volume_id,
        "Accessible from": [_format_topology(topology) for topology in info.accessible_topology],
        "Nodes": {
            nodes.get(status.node_id, status.node_id): " ".join(
                filter(None, (PUBLISH_STATES.name(status.state), status.message))
            )
            for status in volume.publish_status
        },
    }


def _format_topology(topology: api.Topology) -> str:
    return " ".join(f"{domain}={value}" for domain, value in sorted(topology.segments.items()))
