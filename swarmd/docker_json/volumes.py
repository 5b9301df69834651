"""Cluster volumes, and how one is asked for."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.kinds import NUMBER, PAIRS, TEXT, TEXTS, TIME, Object, Objects, Told, Word
from swarmd.docker_json.pieces import META, TOPOLOGY
from swarmd.docker_json.tables import Field, Place, Table, fill, lowered, shown
from swarmd.docker_json.words import (
    PUBLISH_STATES,
    VOLUME_AVAILABILITIES,
    VOLUME_SCOPES,
    VOLUME_SHARINGS,
)
from swarmd.errors import InvalidArgumentError

_MOUNT: Final[Table] = (
    Field("FsType", "fs_type", TEXT),
    Field("MountFlags", "mount_flags", TEXTS),
)
_ACCESS_MODE: Final[Table] = (
    Field("Scope", "scope", Word(VOLUME_SCOPES)),
    Field("Sharing", "sharing", Word(VOLUME_SHARINGS)),
    Field("MountVolume", "mount", Object(_MOUNT)),
    Field("BlockVolume", "block", Object(())),
)
_SECRET: Final[Table] = (
    Field("Key", "key", TEXT, kept=True),
    Field("Secret", "secret", TEXT, kept=True),
)
_ACCESSIBILITY: Final[Table] = (
    Field("Requisite", "requisite", Objects(TOPOLOGY)),
    Field("Preferred", "preferred", Objects(TOPOLOGY)),
)
_CAPACITY: Final[Table] = (
    Field("RequiredBytes", "required_bytes", NUMBER, kept=True),
    Field("LimitBytes", "limit_bytes", NUMBER, kept=True),
)
_SPEC: Final[Table] = (
    Field("Group", "group", TEXT),
    Field("AccessMode", "access_mode", Object(_ACCESS_MODE, filled=True)),
    Field("Secrets", "secrets", Objects(_SECRET)),
    Field(
        "AccessibilityRequirements",
        "AccessibilityRequirements",
        Object(_ACCESSIBILITY, filled=True),
    ),
    Field("CapacityRange", "capacity_range", Object(_CAPACITY, filled=True)),
    Field("Availability", "availability", Word(VOLUME_AVAILABILITIES)),
)
_PUBLISH_STATUS: Final[Table] = (
    Field("NodeID", "node_id", TEXT),
    Field("State", "state", Word(PUBLISH_STATES)),
    Field("PublishContext", "publish_context", PAIRS),
)
_INFO: Final[Table] = (
    Field("CapacityBytes", "capacity_bytes", NUMBER),
    Field("VolumeContext", "volume_context", PAIRS),
    Field("VolumeID", "volume_id", TEXT),
    Field("AccessibleTopology", "accessible_topology", Objects(TOPOLOGY)),
)
_CLUSTER_VOLUME: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, filled=True), kept=True),
    Field("PublishStatus", "publish_status", Objects(_PUBLISH_STATUS)),
    Field("Info", "volume_info", Object(_INFO)),
)
_ASKED: Final[Table] = (
    Field("Name", "annotations.name", TEXT, kept=True),
    Field("Driver", "driver.name", TEXT, kept=True),
    Field("Labels", "annotations.labels", PAIRS, kept=True),
    Field("DriverOpts", "driver.options", PAIRS, kept=True),
)


class _Itself:
    """The volume once more, as the cluster has it: Docker tells of it below another one."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        return shown(_CLUSTER_VOLUME, holder, whole=whole)

    def read(self, holder: Any, name: str, given: Any, place: Place) -> None:
        raise NotImplementedError("requests have a ClusterVolumeSpec")


VOLUME: Final[Table] = (
    Field("Name", "spec.annotations.name", TEXT, kept=True),
    Field("Driver", "spec.driver.name", TEXT, kept=True),
    Field("Mountpoint", "", Told(lambda _: ""), kept=True),
    Field("CreatedAt", "meta.created_at", TIME, kept=True),
    Field("Labels", "spec.annotations.labels", PAIRS, kept=True),
    Field("Scope", "", Told(lambda _: "global")),
    Field("Options", "spec.driver.options", PAIRS, kept=True),
    Field("ClusterVolume", "", _Itself()),
)


def read_volume(given: Any, warnings: list[str]) -> api.VolumeSpec:
    """What POST /volumes/create asks for; raises InvalidArgumentError."""
    spec = api.VolumeSpec()
    place = Place(warnings, "VolumeCreate")
    fill(_ASKED, spec, given, place, handled=("ClusterVolumeSpec",))
    fill(
        _SPEC,
        spec,
        lowered(given).get("clustervolumespec") or {},
        place.within("ClusterVolumeSpec"),
    )
    return spec


def update_volume(spec: api.VolumeSpec, given: Any, warnings: list[str]) -> None:
    """Apply the body of PUT /volumes/{name}. Raises InvalidArgumentError."""
    place, values = Place(warnings, "VolumeUpdate"), lowered(given).get("spec") or {}
    place.warn_unknown(given, ("Spec",))
    requested = api.VolumeSpec()
    fill(_SPEC, requested, values, place.within("Spec"))
    old, new = shown(_SPEC, spec, whole=True), shown(_SPEC, requested, whole=True)
    for name in new:
        if lowered(values).get(name.lower()) and new[name] != old[name]:
            if name != "Availability":
                raise InvalidArgumentError(
                    f"cannot change {name}: only Availability can be updated"
                )
            spec.availability = requested.availability
