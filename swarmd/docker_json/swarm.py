"""The swarm: what is asked of the whole cluster, and what it tells of itself."""

from typing import Any, Final

from swarmd import api
from swarmd.api import defaults
from swarmd.docker_json.kinds import (
    DURATION,
    FLAG,
    NUMBER,
    PAIRS,
    TEXT,
    TEXT_DATA,
    TEXTS,
    Object,
    Objects,
    Told,
    Unseen,
    Word,
)
from swarmd.docker_json.nodes import TLS_INFO
from swarmd.docker_json.pieces import ANNOTATIONS, DRIVER, META
from swarmd.docker_json.tables import Field, Place, Shape, Table, fill, shown
from swarmd.docker_json.words import CA_PROTOCOLS
from swarmd.errors import InvalidArgumentError

_ORCHESTRATION: Final[Table] = (
    Field("TaskHistoryRetentionLimit", "task_history_retention_limit", NUMBER, kept=True),
)
_RAFT: Final[Table] = (
    Field("SnapshotInterval", "snapshot_interval", NUMBER),
    Field("KeepOldSnapshots", "keep_old_snapshots", NUMBER, kept=True),
    Field("LogEntriesForSlowFollowers", "log_entries_for_slow_followers", NUMBER),
    Field("ElectionTick", "election_tick", NUMBER, kept=True),
    Field("HeartbeatTick", "heartbeat_tick", NUMBER, kept=True),
)
_DISPATCHER: Final[Table] = (Field("HeartbeatPeriod", "heartbeat_period", DURATION),)
_EXTERNAL_CA: Final[Table] = (
    Field("Protocol", "protocol", Word(CA_PROTOCOLS)),
    Field("URL", "url", TEXT, kept=True),
    Field("Options", "options", PAIRS),
    Field("CACert", "ca_cert", TEXT_DATA, kept=True),
)
_CA: Final[Table] = (
    Field("NodeCertExpiry", "node_cert_expiry", DURATION),
    Field("ExternalCAs", "external_cas", Objects(_EXTERNAL_CA), hidden=True),
    Field("ForceRotate", "force_rotate", NUMBER, hidden=True),
    Field("SigningCACert", "signing_ca_cert", Unseen(TEXT_DATA), hidden=True),
    Field("SigningCAKey", "signing_ca_key", Unseen(TEXT_DATA), hidden=True),
)
_TASK_DEFAULTS: Final[Table] = (Field("LogDriver", "log_driver", Object(DRIVER)),)
_ENCRYPTION: Final[Table] = (Field("AutoLockManagers", "auto_lock_managers", FLAG, kept=True),)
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
    Field("Worker", "worker", TEXT, kept=True),
    Field("Manager", "manager", TEXT, kept=True),
)
CLUSTER: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, filled=True), kept=True),
    Field(
        "RootRotationInProgress",
        "",
        Told(lambda one: one.root_ca.HasField("root_rotation")),
        kept=True,
    ),
    Field("DefaultAddrPool", "defaultAddressPool", TEXTS, kept=True, hidden=True),
    Field("SubnetSize", "subnetSize", NUMBER, kept=True, hidden=True),
    Field("DataPathPort", "VXLANUDPPort", NUMBER, kept=True, hidden=True),
    Field("JoinTokens", "root_ca.join_tokens", Object(_TOKENS, filled=True), kept=True),
)


def swarm(one: api.Cluster, root: api.NodeTLSInfo) -> Shape:
    """The cluster, with its root certificate as nodes describe the one that they trust."""
    return {**shown(CLUSTER, one), "TLSInfo": shown(TLS_INFO, root)}


def read_swarm(given: Any, warnings: list[str]) -> api.ClusterSpec:
    """What the cluster is to be, as a whole; raises InvalidArgumentError."""
    spec = api.ClusterSpec()
    fill(_SPEC, spec, given, Place(warnings, "Spec"))
    name = spec.annotations.name or defaults.CLUSTER_NAME
    if name != defaults.CLUSTER_NAME:
        raise InvalidArgumentError(f'swarm spec must be named "{defaults.CLUSTER_NAME}"')
    spec.annotations.name = name
    return spec
