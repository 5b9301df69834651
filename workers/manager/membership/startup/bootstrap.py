"""Creation of a new cluster, and consistency checks on later starts.

    store        certificate files   action
    no cluster   none                create the objects in one transaction, then the files
    cluster      none or one         issue a new certificate (interrupted start or lost files)
    cluster      one is damaged      set it aside and issue a new certificate, if the only manager
    cluster      both                verify that they match, or raise CorruptStateError
    no cluster   one or both         raise CorruptStateError (lost store)

The files are the root and node certificates. The key file is created earlier, because it holds the
key that encrypts the store (see swarmd.security.data_key).

The root CA key only exists in the store, so the store is written first. A crash before that commit
leaves nothing behind, and after it the files can be recreated.
"""

import asyncio
import contextlib
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.api.nodes import manager_node
from swarmd.common.clock import Clock
from swarmd.common.ids import new_id
from swarmd.common.logs import fields, get_logger
from swarmd.config import DEFAULT_ELECTION_SECONDS, NodeConfig
from swarmd.errors import CannotBootError, CorruptStateError, ResourceExhaustedError
from swarmd.rules import defaults
from swarmd.security import join_tokens, unlock_key
from swarmd.security.certificates import BadCertificateError, NodeCertificates
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.key_file import corrupt_file_error
from swarmd.security.root_ca import RootCA, issue_node_certificates
from swarmd.state.state_dir import StateDir
from swarmd.store import Store, WriteTx, by, get_cluster
from workers.manager.membership.ca.damaged_files import set_aside_if_damaged
from workers.manager.membership.key_manager import initial_keys, latest_lamport_time

log = get_logger(__name__)

_HEARTBEAT_TICK: Final = 1
_ELECTION_TICK: Final = 10
_SNAPSHOT_INTERVAL: Final = 10_000
_ENTRIES_FOR_SLOW_FOLLOWERS: Final = 500


async def bootstrap(
    store: Store, state_dir: StateDir, config: NodeConfig, clock: Clock, rng: Random
) -> Identity:
    """Ensure that the cluster and the certificates exist, and return this manager's identity.

    Raises CorruptStateError if they do not match, or CannotBootError for an invalid option.
    """
    # The key file is not checked, because it is created before the store.
    files = [state_dir.root_ca, state_dir.node_certificate]
    existing = [path for path in files if path.exists()]
    cluster = get_cluster(store.view())
    if cluster is None:
        if existing:
            raise store_lost_error(state_dir, existing[0])
        cluster = await _create_cluster(store, config, clock, rng)
    if len(existing) < len(files) or await asyncio.to_thread(_set_aside_damaged, store, files):
        identity = Identity(_find_sole_manager(store, state_dir), MANAGER, cluster.id)
        await _issue_certificate(cluster, identity, state_dir, clock)
        return identity
    return await _verify_state(store, cluster, state_dir, clock)


def new_cluster(root: RootCA, config: NodeConfig, rng: Random) -> api.Cluster:
    """Build a cluster object with SwarmKit's defaults and the only copy of the root key."""
    keys = initial_keys(rng)
    return api.Cluster(
        id=new_id(rng),
        spec=_initial_spec(config),
        root_ca=api.RootCA(
            ca_key=root.key_pem,
            ca_cert=root.certificate_pem,
            ca_cert_hash=root.digest,
            join_tokens=api.JoinTokens(
                worker=join_tokens.generate(root.digest, rng),
                manager=join_tokens.generate(root.digest, rng),
            ),
        ),
        network_bootstrap_keys=keys,
        unlock_keys=_unlock_keys(rng) if config.autolock else [],
        encryption_key_lamport_clock=latest_lamport_time(keys),
        defaultAddressPool=config.default_addr_pool,
        subnetSize=config.default_addr_pool_mask_length,
        VXLANUDPPort=config.data_path_port,
    )


def _unlock_keys(rng: Random) -> list[api.EncryptionKey]:
    return [api.EncryptionKey(subsystem=MANAGER, key=unlock_key.generate(rng))]


def ingress_network(network_id: str) -> api.Network:
    """Build the default ingress network, which routing mesh ports require, as in SwarmKit."""
    spec = api.NetworkSpec(
        annotations=api.Annotations(name="ingress"),
        ingress=True,
        driver_config=api.Driver(),
        ipam=api.IPAMOptions(driver=api.Driver()),
    )
    return api.Network(id=network_id, spec=spec, driver_state=api.Driver(name="overlay"))


def _ticks(seconds: float, default: int) -> int:
    """Round to whole seconds, or return SwarmKit's default for less than one second."""
    return round(seconds) if seconds >= 1 else default


def _initial_spec(config: NodeConfig) -> api.ClusterSpec:
    return api.ClusterSpec(
        annotations=api.Annotations(name=defaults.CLUSTER_NAME),
        orchestration=api.OrchestrationConfig(task_history_retention_limit=defaults.TASK_HISTORY),
        raft=api.RaftConfig(
            snapshot_interval=_SNAPSHOT_INTERVAL,
            log_entries_for_slow_followers=_ENTRIES_FOR_SLOW_FOLLOWERS,
            heartbeat_tick=_ticks(config.heartbeat_tick, _HEARTBEAT_TICK),
            election_tick=_ELECTION_TICK
            if config.election_tick == DEFAULT_ELECTION_SECONDS
            else _ticks(config.election_tick, _ELECTION_TICK),
        ),
        dispatcher=api.DispatcherConfig(
            heartbeat_period=times.duration(defaults.HEARTBEAT_SECONDS)
        ),
        ca_config=api.CAConfig(
            node_cert_expiry=times.duration(defaults.NODE_CERTIFICATE_SECONDS),
            external_cas=[_parse_external_ca(text) for text in config.external_ca],
        ),
        encryption_config=api.EncryptionConfig(auto_lock_managers=config.autolock),
    )


async def _create_cluster(
    store: Store, config: NodeConfig, clock: Clock, rng: Random
) -> api.Cluster:
    root = await asyncio.to_thread(_initial_root, config, clock.now())
    cluster = new_cluster(root, config, rng)
    node = manager_node(new_id(rng))

    def change(tx: WriteTx) -> None:
        tx.clusters.create(cluster)
        tx.nodes.create(node)
        tx.networks.create(ingress_network(new_id(rng)))

    try:
        await store.update(change)
    except ResourceExhaustedError as error:
        raise CannotBootError(str(error)) from error
    log.info("created a new cluster", extra=fields(cluster=cluster.id, node=node.id))
    return cluster


def _initial_root(config: NodeConfig, now: float) -> RootCA:
    """Load the configured root CA or generate one. Raises CannotBootError for invalid files."""
    if not config.root_ca_cert:
        return RootCA.create(now)
    files = f"--root-ca-cert {config.root_ca_cert} --root-ca-key {config.root_ca_key}"
    try:
        certificate, key = Path(config.root_ca_cert), Path(config.root_ca_key)
        return RootCA.from_pem(certificate.read_bytes(), key.read_bytes(), now)
    except (OSError, BadCertificateError) as error:
        raise CannotBootError(f"{files}: {error}") from error


async def _issue_certificate(
    cluster: api.Cluster, identity: Identity, state_dir: StateDir, clock: Clock
) -> None:
    """Sign a certificate for this node with the cluster's root CA and save it."""
    expiry = times.seconds(cluster.spec.ca_config.node_cert_expiry)
    certificates = issue_node_certificates(cluster.root_ca, identity, expiry, clock.now())
    try:
        await asyncio.to_thread(certificates.save, state_dir)
    except OSError as error:
        directory = state_dir.node_certificate.parent
        raise CannotBootError(f"cannot write to {directory}: {error.strerror}") from error
    log.info(
        "issued this node's certificate", extra=fields(node=identity.node_id, role=identity.role)
    )


async def _verify_state(
    store: Store, cluster: api.Cluster, state_dir: StateDir, clock: Clock
) -> Identity:
    """Verify that the certificates match the store, and replace an expired certificate."""
    certificates = await asyncio.to_thread(NodeCertificates.load, state_dir)
    identity = certificates.identity
    if identity.cluster_id != cluster.id:
        raise _cluster_mismatch_error(
            state_dir.node_certificate, state_dir.store, identity, cluster
        )
    if certificates.root_pem != cluster.root_ca.ca_cert:
        await _adopt_root(certificates, cluster, state_dir)
    if identity.role != MANAGER:
        raise corrupt_file_error(
            state_dir.node_certificate, f"it is for a {identity.role}, not a manager"
        )
    if not certificates.is_valid(clock.now()):
        log.warning("this node's certificate has expired or is not valid yet: issuing a new one")
        if cluster.root_ca.ca_key:  # otherwise an external CA signs it after startup
            with contextlib.suppress(CannotBootError):  # the renewer retries and logs the reason
                await _issue_certificate(cluster, identity, state_dir, clock)
    if store.view().nodes.get(identity.node_id) is None:
        await store.update(lambda tx: tx.nodes.create(manager_node(identity.node_id)))
    return identity


async def _adopt_root(
    certificates: NodeCertificates, cluster: api.Cluster, state_dir: StateDir
) -> None:
    """Update the root certificate file after a crash at the end of a root rotation."""
    try:
        changed = NodeCertificates.from_pem(
            cluster.root_ca.ca_cert, certificates.certificate_pem, certificates.key_pem
        )
    except BadCertificateError as error:
        reason = "it is not the root CA of the cluster in the store"
        raise corrupt_file_error(state_dir.root_ca, reason) from error
    await asyncio.to_thread(changed.save, state_dir)
    log.info("switched to the new root CA")


def _set_aside_damaged(store: Store, files: Iterable[Path]) -> bool:
    """Rename the files that hold no certificate, if this manager can issue new ones."""
    cluster = get_cluster(store.view())
    managers = store.view().nodes.find(by.role(api.NodeRole.MANAGER))
    if len(managers) != 1 or not (cluster and cluster.root_ca.ca_key):
        return False
    renamed = [path for path in files if set_aside_if_damaged(path)]
    return bool(renamed)


def _find_sole_manager(store: Store, state_dir: StateDir) -> str:
    """Identify this node without a certificate, which only works with a single manager."""
    managers = store.view().nodes.find(by.role(api.NodeRole.MANAGER))
    if len(managers) == 1:
        return managers[0].id
    raise corrupt_file_error(
        state_dir.node_certificate,
        "the certificate or its key is missing, so this node cannot be identified among the"
        f" {len(managers)} managers in the store",
    )


def _cluster_mismatch_error(
    certificate: Path, store: Path, identity: Identity, cluster: api.Cluster
) -> CorruptStateError:
    return CorruptStateError(
        f"{certificate} belongs to cluster {identity.cluster_id}, but {store} contains cluster"
        f" {cluster.id}: one of them comes from another node. Restore both from the same backup"
    )


def store_lost_error(state_dir: StateDir, evidence: Path) -> CorruptStateError:
    """Build the error for a node that belongs to a cluster, but has no store and cannot join."""
    return CorruptStateError(
        f"{state_dir.store} contains no cluster, but {evidence} belongs to one: the store or this"
        f" node's certificate was lost. Restore {state_dir.root} from a backup, or run `swarmd"
        " leave --force` and then start or join again"
    )


def _parse_external_ca(text: str) -> api.ExternalCA:
    """Parse `protocol=cfssl,url=URL[,option=value...]`. Raises CannotBootError."""
    parts = dict(part.partition("=")[::2] for part in text.split(","))
    if parts.pop("protocol", "").lower() != "cfssl" or not parts.get("url"):
        raise CannotBootError(f"--external-ca {text}: expected protocol=cfssl,url=URL")
    return api.ExternalCA(url=parts.pop("url"), options=parts)
