"""Field tables that several object types share, such as metadata, resources and ports."""

from typing import Any, Final

from swarmd.features.docker_json.enums import PROTOCOLS, PUBLISH_MODES, RESOLUTION_MODES
from swarmd.features.docker_json.field_codecs import (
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
from swarmd.features.docker_json.tables import Field, JsonObject, Table, to_json

VERSION: Final[Table] = (Field("Index", "index", INTEGER),)
META: Final[Table] = (
    Field("ID", "id", STRING, always=True),
    Field("Version", "meta.version", Object(VERSION, expand=True), always=True),
    Field("CreatedAt", "meta.created_at", TIME, always=True),
    Field("UpdatedAt", "meta.updated_at", TIME, always=True),
)
ANNOTATIONS: Final[Table] = (
    Field("Name", "annotations.name", STRING),
    Field("Labels", "annotations.labels", STRING_MAP, always=True),
)
DRIVER: Final[Table] = (Field("Name", "name", STRING), Field("Options", "options", STRING_MAP))
TOPOLOGY: Final[Table] = (Field("Segments", "segments", STRING_MAP),)

_DISCRETE: Final[Table] = (
    Field("Kind", "kind", STRING, always=True),
    Field("Value", "value", INTEGER, always=True),
)
_NAMED: Final[Table] = (
    Field("Kind", "kind", STRING, always=True),
    Field("Value", "value", STRING, always=True),
)


class _GenericResources(Objects):
    """A list of generic resources, each either named or discrete."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        value = [_resource_to_json(resource) for resource in getattr(message, name)]
        return value if value or always or full else None


def _resource_to_json(resource: Any) -> JsonObject:
    """Convert a generic resource. One without a type becomes an empty discrete resource."""
    kind = resource.WhichOneof("resource") or "discrete_resource_spec"
    field = next(field for field in _RESOURCE if field.target == kind)
    table = _NAMED if kind.startswith("named") else _DISCRETE
    return {field.name: to_json(table, getattr(resource, kind))}


_RESOURCE: Final[Table] = (
    Field("NamedResourceSpec", "named_resource_spec", Object(_NAMED)),
    Field("DiscreteResourceSpec", "discrete_resource_spec", Object(_DISCRETE)),
)
GENERIC_RESOURCES: Final = _GenericResources(_RESOURCE)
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
