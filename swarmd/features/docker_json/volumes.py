"""Conversion of cluster volumes and volume requests."""

from typing import Any, Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.features.docker_json.enums import (
    PUBLISH_STATES,
    VOLUME_AVAILABILITIES,
    VOLUME_SCOPES,
    VOLUME_SHARINGS,
)
from swarmd.features.docker_json.field_codecs import (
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
from swarmd.features.docker_json.shared_types import META, TOPOLOGY
from swarmd.features.docker_json.tables import (
    Field,
    Location,
    Table,
    from_json,
    lowercase_keys,
    to_json,
)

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
    Field("Key", "key", STRING, always=True),
    Field("Secret", "secret", STRING, always=True),
)
_ACCESSIBILITY: Final[Table] = (
    Field("Requisite", "requisite", Objects(TOPOLOGY)),
    Field("Preferred", "preferred", Objects(TOPOLOGY)),
)
_CAPACITY: Final[Table] = (
    Field("RequiredBytes", "required_bytes", INTEGER, always=True),
    Field("LimitBytes", "limit_bytes", INTEGER, always=True),
)
_SPEC: Final[Table] = (
    Field("Group", "group", STRING),
    Field("AccessMode", "access_mode", Object(_ACCESS_MODE, expand=True)),
    Field("Secrets", "secrets", Objects(_SECRET)),
    Field(
        "AccessibilityRequirements",
        "AccessibilityRequirements",
        Object(_ACCESSIBILITY, expand=True),
    ),
    Field("CapacityRange", "capacity_range", Object(_CAPACITY, expand=True)),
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
    Field("Spec", "spec", Object(_SPEC, expand=True), always=True),
    Field("PublishStatus", "publish_status", Objects(_PUBLISH_STATUS)),
    Field("Info", "volume_info", Object(_INFO)),
)
_CREATE_REQUEST: Final[Table] = (
    Field("Name", "annotations.name", STRING, always=True),
    Field("Driver", "driver.name", STRING, always=True),
    Field("Labels", "annotations.labels", STRING_MAP, always=True),
    Field("DriverOpts", "driver.options", STRING_MAP, always=True),
)


class _ClusterVolume:
    """The ClusterVolume object, which is built from the same message as its parent."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        return to_json(_CLUSTER_VOLUME, message, full=full)

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        raise NotImplementedError("requests use ClusterVolumeSpec instead")


VOLUME: Final[Table] = (
    Field("Name", "spec.annotations.name", STRING, always=True),
    Field("Driver", "spec.driver.name", STRING, always=True),
    Field("Mountpoint", "", Computed(lambda _: ""), always=True),
    Field("CreatedAt", "meta.created_at", TIME, always=True),
    Field("Labels", "spec.annotations.labels", STRING_MAP, always=True),
    Field("Scope", "", Computed(lambda _: "global")),
    Field("Options", "spec.driver.options", STRING_MAP, always=True),
    Field("ClusterVolume", "", _ClusterVolume()),
)


def read_volume(data: Any, warnings: list[str]) -> api.VolumeSpec:
    """Parse the body of POST /volumes/create. Raises InvalidArgumentError."""
    spec = api.VolumeSpec()
    location = Location(warnings, "VolumeCreate")
    from_json(_CREATE_REQUEST, spec, data, location, handled=("ClusterVolumeSpec",))
    from_json(
        _SPEC,
        spec,
        lowercase_keys(data).get("clustervolumespec") or {},
        location.child("ClusterVolumeSpec"),
    )
    return spec


def update_volume(spec: api.VolumeSpec, data: Any, warnings: list[str]) -> None:
    """Apply the body of PUT /volumes/{name}. Raises InvalidArgumentError."""
    location, values = Location(warnings, "VolumeUpdate"), lowercase_keys(data).get("spec") or {}
    location.warn_unknown(data, ("Spec",))
    requested = api.VolumeSpec()
    from_json(_SPEC, requested, values, location.child("Spec"))
    old, new = to_json(_SPEC, spec, full=True), to_json(_SPEC, requested, full=True)
    for name in new:
        if lowercase_keys(values).get(name.lower()) and new[name] != old[name]:
            if name != "Availability":
                raise InvalidArgumentError(
                    f"cannot change {name}: only Availability can be updated"
                )
            spec.availability = requested.availability
