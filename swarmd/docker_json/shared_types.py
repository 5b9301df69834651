"""What many objects have: an id and a version, a name and labels, drivers, resources."""

from typing import Any, Final

from swarmd.docker_json.enums import PROTOCOLS, PUBLISH_MODES, RESOLUTION_MODES
from swarmd.docker_json.field_codecs import (
    INTEGER,
    OPTIONAL_STRING,
    STRING,
    STRING_MAP,
    STRINGS,
    TIME,
    EnumName,
    Object,
    Objects,
)
from swarmd.docker_json.tables import Field, JsonObject, Table, to_json

VERSION: Final[Table] = (Field("Index", "index", INTEGER),)
META: Final[Table] = (
    Field("ID", "id", STRING, kept=True),
    Field("Version", "meta.version", Object(VERSION, filled=True), kept=True),
    Field("CreatedAt", "meta.created_at", TIME, kept=True),
    Field("UpdatedAt", "meta.updated_at", TIME, kept=True),
)
ANNOTATIONS: Final[Table] = (
    Field("Name", "annotations.name", STRING),
    Field("Labels", "annotations.labels", STRING_MAP, kept=True),
)
DRIVER: Final[Table] = (Field("Name", "name", STRING), Field("Options", "options", STRING_MAP))
TOPOLOGY: Final[Table] = (Field("Segments", "segments", STRING_MAP),)

_GENERIC: Final[Table] = (
    Field("Kind", "kind", STRING, kept=True),
    Field("Value", "value", INTEGER, kept=True),
)
_NAMED: Final[Table] = (
    Field("Kind", "kind", STRING, kept=True),
    Field("Value", "value", STRING, kept=True),
)


class _Generic(Objects):
    """A list of resources, each of one of two types."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        value = [_resource(one) for one in getattr(holder, name)]
        return value if value or kept or whole else None


def _resource(one: Any) -> JsonObject:
    """Also where its type is not set: a counted one, then, of nothing."""
    kind = one.WhichOneof("resource") or "discrete_resource_spec"
    field = next(field for field in _RESOURCE if field.target == kind)
    table = _NAMED if kind.startswith("named") else _GENERIC
    return {field.name: to_json(table, getattr(one, kind))}


_RESOURCE: Final[Table] = (
    Field("NamedResourceSpec", "named_resource_spec", Object(_NAMED)),
    Field("DiscreteResourceSpec", "discrete_resource_spec", Object(_GENERIC)),
)
GENERIC_RESOURCES: Final = _Generic(_RESOURCE)
RESOURCES: Final[Table] = (
    Field("NanoCPUs", "nano_cpus", INTEGER),
    Field("MemoryBytes", "memory_bytes", INTEGER),
    Field("GenericResources", "generic", GENERIC_RESOURCES),
)

PORT: Final[Table] = (
    Field("Name", "name", OPTIONAL_STRING),
    Field("Protocol", "protocol", EnumName(PROTOCOLS)),
    Field("TargetPort", "target_port", INTEGER),
    Field("PublishedPort", "published_port", INTEGER),
    Field("PublishMode", "publish_mode", EnumName(PUBLISH_MODES)),
)
ENDPOINT_SPEC: Final[Table] = (
    Field("Mode", "mode", EnumName(RESOLUTION_MODES)),
    Field("Ports", "ports", Objects(PORT)),
)
ATTACHMENT: Final[Table] = (
    Field("Target", "target", STRING),
    Field("Aliases", "aliases", STRINGS),
    Field("DriverOpts", "driver_attachment_opts", STRING_MAP),
)
