"""The swarm: what is asked of the whole cluster, and what it tells of itself."""

from typing import Any, Final

from swarmd import api
from swarmd.api import defaults
from swarmd.docker_json.enums import CA_PROTOCOLS
from swarmd.docker_json.field_codecs import (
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
from swarmd.docker_json.nodes import TLS_INFO
from swarmd.docker_json.shared_types import ANNOTATIONS, DRIVER, META
from swarmd.docker_json.tables import Field, JsonObject, Location, Table, from_json, to_json
from swarmd.errors import InvalidArgumentError

_ORCHESTRATION: Final[Table] = (
    Field("TaskHistoryRetentionLimit", "task_history_retention_limit", INTEGER, kept=True),
)
_RAFT: Final[Table] = (
    Field("SnapshotInterval", "snapshot_interval", INTEGER),
    Field("KeepOldSnapshots", "keep_old_snapshots", INTEGER, kept=True),
    Field("LogEntriesForSlowFollowers", "log_entries_for_slow_followers", INTEGER),
    Field("ElectionTick", "election_tick", INTEGER, kept=True),
    Field("HeartbeatTick", "heartbeat_tick", INTEGER, kept=True),
)
_DISPATCHER: Final[Table] = (Field("HeartbeatPeriod", "heartbeat_period", DURATION),)
_EXTERNAL_CA: Final[Table] = (
    Field("Protocol", "protocol", EnumName(CA_PROTOCOLS)),
    Field("URL", "url", STRING, kept=True),
    Field("Options", "options", STRING_MAP),
    Field("CACert", "ca_cert", UTF8, kept=True),
)
_CA: Final[Table] = (
    Field("NodeCertExpiry", "node_cert_expiry", DURATION),
    Field("ExternalCAs", "external_cas", Objects(_EXTERNAL_CA), hidden=True),
    Field("ForceRotate", "force_rotate", INTEGER, hidden=True),
    Field("SigningCACert", "signing_ca_cert", WriteOnly(UTF8), hidden=True),
    Field("SigningCAKey", "signing_ca_key", WriteOnly(UTF8), hidden=True),
)
_TASK_DEFAULTS: Final[Table] = (Field("LogDriver", "log_driver", Object(DRIVER)),)
_ENCRYPTION: Final[Table] = (Field("AutoLockManagers", "auto_lock_managers", BOOL, kept=True),)
_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("Orchestration", "orchestration", Object(_ORCHESTRATION, filled=True), kept=True),
    Field("Raft", "raft", Object(_RAFT), kept=True, hidden=True),
    Field("Dispatcher", "dispatcher", Object(_DISPATCHER, filled=True), kept=True),
    Field("CAConfig", "ca_config", Object(_CA, filled=True), kept=True),
    Field("TaskDefaults", "task_defaults", Object(_TASK_DEFAULTS, filled=True), kept=True),
    Field("EncryptionConfig", "encryption_config", Object(_ENCRYPTION, filled=True), kept=True),
)
_TOKENS: Final[Table] = (
    Field("Worker", "worker", STRING, kept=True),
    Field("Manager", "manager", STRING, kept=True),
)
CLUSTER: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, filled=True), kept=True),
    Field(
        "RootRotationInProgress",
        "",
        Computed(lambda one: one.root_ca.HasField("root_rotation")),
        kept=True,
    ),
    Field("DefaultAddrPool", "defaultAddressPool", STRINGS, kept=True, hidden=True),
    Field("SubnetSize", "subnetSize", INTEGER, kept=True, hidden=True),
    Field("DataPathPort", "VXLANUDPPort", INTEGER, kept=True, hidden=True),
    Field("JoinTokens", "root_ca.join_tokens", Object(_TOKENS, filled=True), kept=True),
)


def swarm_to_json(one: api.Cluster, root: api.NodeTLSInfo) -> JsonObject:
    """The cluster, with its root certificate as nodes describe the one that they trust."""
    return {**to_json(CLUSTER, one), "TLSInfo": to_json(TLS_INFO, root)}


def read_swarm(given: Any, warnings: list[str]) -> api.ClusterSpec:
    """What the cluster is to be, as a whole; raises InvalidArgumentError."""
    spec = api.ClusterSpec()
    from_json(_SPEC, spec, given, Location(warnings, "Spec"))
    name = spec.annotations.name or defaults.CLUSTER_NAME
    if name != defaults.CLUSTER_NAME:
        raise InvalidArgumentError(f'swarm spec must be named "{defaults.CLUSTER_NAME}"')
    spec.annotations.name = name
    return spec
