"""Cluster volumes, and how one is asked for."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.enums import (
    PUBLISH_STATES,
    VOLUME_AVAILABILITIES,
    VOLUME_SCOPES,
    VOLUME_SHARINGS,
)
from swarmd.docker_json.field_codecs import (
    INTEGER,
    STRING,
    STRING_MAP,
    STRINGS,
    TIME,
    Computed,
    EnumName,
    Object,
    Objects,
)
from swarmd.docker_json.shared_types import META, TOPOLOGY
from swarmd.docker_json.tables import Field, Location, Table, from_json, lowercase_keys, to_json
from swarmd.errors import InvalidArgumentError

_MOUNT: Final[Table] = (
    Field("FsType", "fs_type", STRING),
    Field("MountFlags", "mount_flags", STRINGS),
)
_ACCESS_MODE: Final[Table] = (
    Field("Scope", "scope", EnumName(VOLUME_SCOPES)),
    Field("Sharing", "sharing", EnumName(VOLUME_SHARINGS)),
    Field("MountVolume", "mount", Object(_MOUNT)),
    Field("BlockVolume", "block", Object(())),
)
_SECRET: Final[Table] = (
    Field("Key", "key", STRING, kept=True),
    Field("Secret", "secret", STRING, kept=True),
)
_ACCESSIBILITY: Final[Table] = (
    Field("Requisite", "requisite", Objects(TOPOLOGY)),
    Field("Preferred", "preferred", Objects(TOPOLOGY)),
)
_CAPACITY: Final[Table] = (
    Field("RequiredBytes", "required_bytes", INTEGER, kept=True),
    Field("LimitBytes", "limit_bytes", INTEGER, kept=True),
)
_SPEC: Final[Table] = (
    Field("Group", "group", STRING),
    Field("AccessMode", "access_mode", Object(_ACCESS_MODE, filled=True)),
    Field("Secrets", "secrets", Objects(_SECRET)),
    Field(
        "AccessibilityRequirements",
        "AccessibilityRequirements",
        Object(_ACCESSIBILITY, filled=True),
    ),
    Field("CapacityRange", "capacity_range", Object(_CAPACITY, filled=True)),
    Field("Availability", "availability", EnumName(VOLUME_AVAILABILITIES)),
)
_PUBLISH_STATUS: Final[Table] = (
    Field("NodeID", "node_id", STRING),
    Field("State", "state", EnumName(PUBLISH_STATES)),
    Field("PublishContext", "publish_context", STRING_MAP),
)
_INFO: Final[Table] = (
    Field("CapacityBytes", "capacity_bytes", INTEGER),
    Field("VolumeContext", "volume_context", STRING_MAP),
    Field("VolumeID", "volume_id", STRING),
    Field("AccessibleTopology", "accessible_topology", Objects(TOPOLOGY)),
)
_CLUSTER_VOLUME: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, filled=True), kept=True),
    Field("PublishStatus", "publish_status", Objects(_PUBLISH_STATUS)),
    Field("Info", "volume_info", Object(_INFO)),
)
_ASKED: Final[Table] = (
    Field("Name", "annotations.name", STRING, kept=True),
    Field("Driver", "driver.name", STRING, kept=True),
    Field("Labels", "annotations.labels", STRING_MAP, kept=True),
    Field("DriverOpts", "driver.options", STRING_MAP, kept=True),
)


class _Itself:
    """The volume once more, as the cluster has it: Docker tells of it below another one."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        return to_json(_CLUSTER_VOLUME, holder, whole=whole)

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        raise NotImplementedError("requests have a ClusterVolumeSpec")


VOLUME: Final[Table] = (
    Field("Name", "spec.annotations.name", STRING, kept=True),
    Field("Driver", "spec.driver.name", STRING, kept=True),
    Field("Mountpoint", "", Computed(lambda _: ""), kept=True),
    Field("CreatedAt", "meta.created_at", TIME, kept=True),
    Field("Labels", "spec.annotations.labels", STRING_MAP, kept=True),
    Field("Scope", "", Computed(lambda _: "global")),
    Field("Options", "spec.driver.options", STRING_MAP, kept=True),
    Field("ClusterVolume", "", _Itself()),
)


def read_volume(given: Any, warnings: list[str]) -> api.VolumeSpec:
    """What POST /volumes/create asks for; raises InvalidArgumentError."""
    spec = api.VolumeSpec()
    place = Location(warnings, "VolumeCreate")
    from_json(_ASKED, spec, given, place, handled=("ClusterVolumeSpec",))
    from_json(
        _SPEC,
        spec,
        lowercase_keys(given).get("clustervolumespec") or {},
        place.child("ClusterVolumeSpec"),
    )
    return spec


def update_volume(spec: api.VolumeSpec, given: Any, warnings: list[str]) -> None:
    """Apply the body of PUT /volumes/{name}. Raises InvalidArgumentError."""
    place, values = Location(warnings, "VolumeUpdate"), lowercase_keys(given).get("spec") or {}
    place.warn_unknown(given, ("Spec",))
    requested = api.VolumeSpec()
    from_json(_SPEC, requested, values, place.child("Spec"))
    old, new = to_json(_SPEC, spec, whole=True), to_json(_SPEC, requested, whole=True)
    for name in new:
        if lowercase_keys(values).get(name.lower()) and new[name] != old[name]:
            if name != "Availability":
                raise InvalidArgumentError(
                    f"cannot change {name}: only Availability can be updated"
                )
            spec.availability = requested.availability
