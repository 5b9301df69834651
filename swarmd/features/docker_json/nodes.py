"""Conversion of nodes and node specs."""

from typing import Any, Final

from swarmd import api
from swarmd.features.docker_json.enums import AVAILABILITIES, NODE_STATES, REACHABILITIES, ROLES
from swarmd.features.docker_json.field_codecs import (
    BASE64,
    BOOL,
    INTEGER,
    STRING,
    STRING_MAP,
    UTF8,
    EnumName,
    Object,
    Objects,
)
from swarmd.features.docker_json.shared_types import ANNOTATIONS, META, RESOURCES, TOPOLOGY
from swarmd.features.docker_json.tables import Field, Location, Table, from_json
from swarmd.features.docker_json.tasks import PLATFORM

_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("Role", "desired_role", EnumName(ROLES)),
    Field("Availability", "availability", EnumName(AVAILABILITIES)),
)
_PLUGIN: Final[Table] = (
    Field("Type", "type", STRING, always=True),
    Field("Name", "name", STRING, always=True),
)
_ENGINE: Final[Table] = (
    Field("EngineVersion", "engine_version", STRING),
    Field("Labels", "labels", STRING_MAP),
    Field("Plugins", "plugins", Objects(_PLUGIN)),
)
TLS_INFO: Final[Table] = (
    Field("TrustRoot", "trust_root", UTF8),
    Field("CertIssuerSubject", "cert_issuer_subject", BASE64),
    Field("CertIssuerPublicKey", "cert_issuer_public_key", BASE64),
)
_CSI_INFO: Final[Table] = (
    Field("PluginName", "plugin_name", STRING),
    Field("NodeID", "node_id", STRING),
    Field("MaxVolumesPerNode", "max_volumes_per_node", INTEGER),
    Field("AccessibleTopology", "accessible_topology", Object(TOPOLOGY)),
)
_DESCRIPTION: Final[Table] = (
    Field("Hostname", "hostname", STRING),
    Field("Platform", "platform", Object(PLATFORM, expand=True), always=True),
    Field("Resources", "resources", Object(RESOURCES, expand=True), always=True),
    Field("Engine", "engine", Object(_ENGINE, expand=True), always=True),
    Field("TLSInfo", "tls_info", Object(TLS_INFO, expand=True), always=True),
    Field("CSIInfo", "csi_info", Objects(_CSI_INFO), hidden=True),
)
_STATUS: Final[Table] = (
    Field("State", "state", EnumName(NODE_STATES)),
    Field("Message", "message", STRING),
    Field("Addr", "addr", STRING, always=True),
)
_MANAGER_STATUS: Final[Table] = (
    Field("Leader", "leader", BOOL),
    Field("Reachability", "reachability", EnumName(REACHABILITIES)),
    Field("Addr", "addr", STRING, always=True),
)
NODE: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, expand=True), always=True),
    Field("Description", "description", Object(_DESCRIPTION, expand=True), always=True),
    Field("Status", "status", Object(_STATUS, expand=True), always=True),
    Field("ManagerStatus", "manager_status", Object(_MANAGER_STATUS)),
)


def read_node(data: Any, warnings: list[str]) -> api.NodeSpec:
    """Parse a node spec. Role and Availability are required. Raises InvalidArgumentError."""
    spec = api.NodeSpec()
    from_json(
        _SPEC, spec, {"Role": "", "Availability": ""} | dict(data), Location(warnings, "NodeSpec")
    )
    return spec
