"""Nodes, and how one is changed."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.kinds import (
    DATA,
    FLAG,
    NUMBER,
    PAIRS,
    TEXT,
    TEXT_DATA,
    Object,
    Objects,
    Word,
)
from swarmd.docker_json.pieces import ANNOTATIONS, META, RESOURCES, TOPOLOGY
from swarmd.docker_json.tables import Field, Place, Table, fill
from swarmd.docker_json.tasks import PLATFORM
from swarmd.docker_json.words import AVAILABILITIES, NODE_STATES, REACHABILITIES, ROLES

_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("Role", "desired_role", Word(ROLES)),
    Field("Availability", "availability", Word(AVAILABILITIES)),
)
_PLUGIN: Final[Table] = (
    Field("Type", "type", TEXT, kept=True),
    Field("Name", "name", TEXT, kept=True),
)
_ENGINE: Final[Table] = (
    Field("EngineVersion", "engine_version", TEXT),
    Field("Labels", "labels", PAIRS),
    Field("Plugins", "plugins", Objects(_PLUGIN)),
)
TLS_INFO: Final[Table] = (
    Field("TrustRoot", "trust_root", TEXT_DATA),
    Field("CertIssuerSubject", "cert_issuer_subject", DATA),
    Field("CertIssuerPublicKey", "cert_issuer_public_key", DATA),
)
_CSI_INFO: Final[Table] = (
    Field("PluginName", "plugin_name", TEXT),
    Field("NodeID", "node_id", TEXT),
    Field("MaxVolumesPerNode", "max_volumes_per_node", NUMBER),
    Field("AccessibleTopology", "accessible_topology", Object(TOPOLOGY)),
)
_DESCRIPTION: Final[Table] = (
    Field("Hostname", "hostname", TEXT),
    Field("Platform", "platform", Object(PLATFORM, filled=True), kept=True),
    Field("Resources", "resources", Object(RESOURCES, filled=True), kept=True),
    Field("Engine", "engine", Object(_ENGINE, filled=True), kept=True),
    Field("TLSInfo", "tls_info", Object(TLS_INFO, filled=True), kept=True),
    Field("CSIInfo", "csi_info", Objects(_CSI_INFO), hidden=True),
)
_STATUS: Final[Table] = (
    Field("State", "state", Word(NODE_STATES)),
    Field("Message", "message", TEXT),
    Field("Addr", "addr", TEXT),
)
_MANAGER_STATUS: Final[Table] = (
    Field("Leader", "leader", FLAG),
    Field("Reachability", "reachability", Word(REACHABILITIES)),
    Field("Addr", "addr", TEXT),
)
NODE: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, filled=True), kept=True),
    Field("Description", "description", Object(_DESCRIPTION, filled=True), kept=True),
    Field("Status", "status", Object(_STATUS, filled=True), kept=True),
    Field("ManagerStatus", "manager_status", Object(_MANAGER_STATUS)),
)


def read_node(given: Any, warnings: list[str]) -> api.NodeSpec:
    """What a node is to be; its role and availability must be said. Raises InvalidArgumentError."""
    spec = api.NodeSpec()
    fill(_SPEC, spec, {"Role": "", "Availability": ""} | dict(given), Place(warnings, "NodeSpec"))
    return spec
