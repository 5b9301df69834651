"""Find the options that have no effect on a node, given its role and its other options."""

from collections.abc import Iterator
from typing import Final

from swarmd.config import NodeConfig, flag_name
from swarmd.ipc.messages import MANAGER, WORKER
from swarmd.node.listeners import NONE
from swarmd.node.plan import NodeFacts
from swarmd.rpc.sockets import TCP

_ETCD_ONLY: Final = ("heartbeat_tick", "election_tick", "quota_backend_bytes")
_MANAGER_ONLY: Final = (
    "listen_debug",
    "advertise_remote_api",
    "force_new_cluster",
    "unlock_key",
    *_ETCD_ONLY,
)
_NEW_CLUSTER_ONLY: Final = (
    "autolock",
    "external_ca",
    "root_ca_cert",
    "root_ca_key",
    "default_addr_pool",
    "default_addr_pool_mask_length",
    "data_path_port",
)
_MIN_HEARTBEAT_SECONDS: Final = 0.01
_MAX_ELECTION_SECONDS: Final = 50


def option_warnings(config: NodeConfig, facts: NodeFacts) -> list[str]:
    """Return a warning for each option that is set but not applied."""
    defaults = NodeConfig()
    return [
        f"{flag_name(name)} {problem}"
        for names, problem in (*_by_role(config, facts), *_by_combination(config))
        for name in names
        if getattr(config, name) != getattr(defaults, name)
    ]


def _by_role(config: NodeConfig, facts: NodeFacts) -> Iterator[tuple[tuple[str, ...], str]]:
    if facts.role == WORKER:
        yield _MANAGER_ONLY, "has no effect on a worker node: only managers use it"
        yield _NEW_CLUSTER_ONLY, "has no effect: it only applies when a cluster is created"
    elif facts.role == MANAGER and not facts.quorum:
        yield ("force_new_cluster",), "has no effect: this node is already the only manager"
        if config.store == "sqlite":
            yield _ETCD_ONLY, "has no effect with --store sqlite: it configures etcd"
        if facts.remote_addr:  # a joining manager only serves once it is in the quorum
            fix = "`swarmd join --force` discards that cluster and joins the other"
            yield ("join_addr",), f"has no effect: this node manages its own cluster; {fix}"


def _by_combination(config: NodeConfig) -> Iterator[tuple[tuple[str, ...], str]]:
    if not config.join_addr:
        fix = "use `swarmctl node drain` or `swarmctl node pause`"
        yield ("availability",), f"has no effect without --join-addr: {fix}"
    if not any(address.startswith(TCP) for address in config.listen_engine_api):
        yield ("engine_api_tls",), "has no effect without --listen-engine-api tcp://HOST:PORT"
    if {NONE} < set(config.listen_engine_api):
        yield ("listen_engine_api",), "none has no effect: another address is also set"
    labels = dict(label.partition("=")[::2] for label in config.label)
    for key, _, value in (label.partition("=") for label in config.label):
        if labels[key] != value:
            yield ("label",), f"{key}={value} has no effect: {key}={labels[key]} replaces it"
    if config.heartbeat_tick < _MIN_HEARTBEAT_SECONDS:
        yield ("heartbeat_tick",), f"is raised to the minimum of {_MIN_HEARTBEAT_SECONDS} s"
    if not 5 * config.heartbeat_tick <= config.election_tick <= _MAX_ELECTION_SECONDS:
        limits = f"at least five heartbeats and at most {_MAX_ELECTION_SECONDS} s"
        yield ("election_tick",), f"is adjusted to etcd's limits: {limits}"
