"""Conversion of the cluster object, which Docker calls the swarm."""

from typing import Any, Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.features.docker_json.enums import CA_PROTOCOLS
from swarmd.features.docker_json.field_codecs import (
    BOOL,
    DURATION,
    INTEGER,
    STRING,
    STRING_MAP,
    STRINGS,
    UTF8,
    Computed,
    EnumName,
    Object,
    Objects,
    WriteOnly,
)
from swarmd.features.docker_json.nodes import TLS_INFO
from swarmd.features.docker_json.shared_types import ANNOTATIONS, DRIVER, META
from swarmd.features.docker_json.tables import (
    Field,
    JsonObject,
    Location,
    Table,
    from_json,
    to_json,
)
from swarmd.rules import defaults

_ORCHESTRATION: Final[Table] = (
    Field("TaskHistoryRetentionLimit", "task_history_retention_limit", INTEGER, always=True),
)
_RAFT: Final[Table] = (
    Field("SnapshotInterval", "snapshot_interval", INTEGER),
    Field("KeepOldSnapshots", "keep_old_snapshots", INTEGER, always=True),
    Field("LogEntriesForSlowFollowers", "log_entries_for_slow_followers", INTEGER),
    Field("ElectionTick", "election_tick", INTEGER, always=True),
    Field("HeartbeatTick", "heartbeat_tick", INTEGER, always=True),
)
_DISPATCHER: Final[Table] = (Field("HeartbeatPeriod", "heartbeat_period", DURATION),)
_EXTERNAL_CA: Final[Table] = (
    Field("Protocol", "protocol", EnumName(CA_PROTOCOLS)),
    Field("URL", "url", STRING, always=True),
    Field("Options", "options", STRING_MAP),
    Field("CACert", "ca_cert", UTF8, always=True),
)
_CA: Final[Table] = (
    Field("NodeCertExpiry", "node_cert_expiry", DURATION),
    Field("ExternalCAs", "external_cas", Objects(_EXTERNAL_CA), hidden=True),
    Field("ForceRotate", "force_rotate", INTEGER, hidden=True),
    Field("SigningCACert", "signing_ca_cert", WriteOnly(UTF8), hidden=True),
    Field("SigningCAKey", "signing_ca_key", WriteOnly(UTF8), hidden=True),
)
_TASK_DEFAULTS: Final[Table] = (Field("LogDriver", "log_driver", Object(DRIVER)),)
_ENCRYPTION: Final[Table] = (Field("AutoLockManagers", "auto_lock_managers", BOOL, always=True),)
_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("Orchestration", "orchestration", Object(_ORCHESTRATION, expand=True), always=True),
    Field("Raft", "raft", Object(_RAFT), always=True, hidden=True),
    Field("Dispatcher", "dispatcher", Object(_DISPATCHER, expand=True), always=True),
    Field("CAConfig", "ca_config", Object(_CA, expand=True), always=True),
    Field("TaskDefaults", "task_defaults", Object(_TASK_DEFAULTS, expand=True), always=True),
    Field("EncryptionConfig", "encryption_config", Object(_ENCRYPTION, expand=True), always=True),
)
_TOKENS: Final[Table] = (
    Field("Worker", "worker", STRING, always=True),
    Field("Manager", "manager", STRING, always=True),
)
CLUSTER: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, expand=True), always=True),
    Field(
        "RootRotationInProgress",
        "",
        Computed(lambda cluster: cluster.root_ca.HasField("root_rotation")),
        always=True,
    ),
    Field("DefaultAddrPool", "defaultAddressPool", STRINGS, always=True, hidden=True),
    Field("SubnetSize", "subnetSize", INTEGER, always=True, hidden=True),
    Field("DataPathPort", "VXLANUDPPort", INTEGER, always=True, hidden=True),
    Field("JoinTokens", "root_ca.join_tokens", Object(_TOKENS, expand=True), always=True),
)


def swarm_to_json(cluster: api.Cluster, tls_info: api.NodeTLSInfo) -> JsonObject:
    """Return the cluster as JSON, with the root CA details from a node's `tls_info`."""
    return {**to_json(CLUSTER, cluster), "TLSInfo": to_json(TLS_INFO, tls_info)}


def read_swarm(data: Any, warnings: list[str]) -> api.ClusterSpec:
    """Parse a complete cluster spec. Raises InvalidArgumentError."""
    spec = api.ClusterSpec()
    from_json(_SPEC, spec, data, Location(warnings, "Spec"))
    name = spec.annotations.name or defaults.CLUSTER_NAME
    if name != defaults.CLUSTER_NAME:
        raise InvalidArgumentError(f'swarm spec must be named "{defaults.CLUSTER_NAME}"')
    spec.annotations.name = name
    return spec
