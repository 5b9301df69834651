"""Cluster handlers. There is exactly one cluster, named "default"."""

from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.config import DEFAULT_DATA_PATH_PORT
from swarmd.errors import InvalidArgumentError, NotFoundError, OutOfSequenceError
from swarmd.rules import defaults
from swarmd.security import join_tokens, root_ca, unlock_key
from swarmd.security.identity import MANAGER
from swarmd.store import WriteTx, by
from workers.manager.control import filters
from workers.manager.control.durations import InvalidDurationError, nanos
from workers.manager.control.handlers import Context, Handlers, invalid_argument
from workers.manager.control.root_rotation import (
    desired_root,
    endpoints,
    needs_external_cross_signing,
)

_MIN_CERT_EXPIRY_NANOS: Final = 3600 * 1_000_000_000
# Certificates stay blacklisted for this long after they expire, to allow for clock skew.
_BLACKLIST_GRACE_SECONDS: Final = 7 * 24 * 3600.0
_ADDRESS_POOL: Final = "10.0.0.0/8"
_SUBNET_SIZE: Final = 24


class Clusters(Handlers):
    async def GetCluster(
        self, request: api.GetClusterRequest, context: Context
    ) -> api.GetClusterResponse:
        if not request.cluster_id:
            raise invalid_argument()
        cluster = self._store.view().clusters.get(request.cluster_id)
        if cluster is None:
            raise NotFoundError("cluster", request.cluster_id)
        return api.GetClusterResponse(cluster=redact(cluster))

    async def ListClusters(
        self, request: api.ListClustersRequest, context: Context
    ) -> api.ListClustersResponse:
        criteria = request.filters
        query = filters.query_first(
            (by.name, criteria.names),
            (by.name_prefix, criteria.name_prefixes),
            (by.id_prefix, criteria.id_prefixes),
        )
        candidates = self._store.view().clusters.find(query)
        clusters = [redact(cluster) for cluster in candidates if _matches(cluster, criteria)]
        return api.ListClustersResponse(clusters=clusters)

    async def UpdateCluster(
        self, request: api.UpdateClusterRequest, context: Context
    ) -> api.UpdateClusterResponse:
        if not (request.cluster_id and request.HasField("cluster_version")):
            raise invalid_argument()
        if not request.HasField("spec"):
            raise invalid_argument()
        _check_spec(request.spec)

        current = self._store.view().clusters.get(request.cluster_id)
        if current is None:
            raise NotFoundError("cluster", request.cluster_id)
        root = await self._resolve_root(current, request.spec.ca_config)

        def update(tx: WriteTx) -> api.Cluster:
            cluster = tx.clusters.copy(request.cluster_id)
            if cluster.root_ca != current.root_ca:
                raise OutOfSequenceError
            cluster.meta.version.CopyFrom(request.cluster_version)
            cluster.spec.CopyFrom(request.spec)
            cluster.root_ca.CopyFrom(root)
            prune_blacklist(cluster, self._clock.now())
            self._rotate_tokens(cluster, request.rotation)
            self._rotate_unlock_key(cluster, request.rotation)
            return tx.clusters.update(cluster)

        cluster = await self._store.update(update)
        return api.UpdateClusterResponse(cluster=redact(cluster))

    async def _resolve_root(self, current: api.Cluster, ca_config: api.CAConfig) -> api.RootCA:
        """Return the root CA that results from the update, contacting external CAs if needed."""
        reachable = await self._probe(endpoints(ca_config.external_cas, current.root_ca.ca_cert))
        root = desired_root(current, ca_config, reachable, self._clock.now())
        if needs_external_cross_signing(root):
            urls = [url for url, signing_root in reachable if signing_root == root.ca_cert]
            root.root_rotation.cross_signed_ca_cert = await self._cross_sign(urls, root)
        return root

    def _rotate_tokens(self, cluster: api.Cluster, rotation: api.KeyRotation) -> None:
        """Replace the requested join tokens. Nodes that have already joined are not affected."""
        digest = root_ca.digest(cluster.root_ca.ca_cert)
        tokens = cluster.root_ca.join_tokens
        if rotation.worker_join_token:
            tokens.worker = join_tokens.generate(digest, self._rng)
        if rotation.manager_join_token:
            tokens.manager = join_tokens.generate(digest, self._rng)

    def _rotate_unlock_key(self, cluster: api.Cluster, rotation: api.KeyRotation) -> None:
        """Create, rotate or remove the unlock key according to the autolock setting.

        Each manager re-encrypts its key file when it sees the change. Rotation has no effect if
        autolock is disabled.
        """
        keys = cluster.unlock_keys
        locked = cluster.spec.encryption_config.auto_lock_managers
        other_keys = [key for key in keys if key.subsystem != MANAGER]
        current = [key for key in keys if key.subsystem == MANAGER] if locked else []
        if locked and (not current or rotation.manager_unlock_key):
            current = [api.EncryptionKey(subsystem=MANAGER, key=unlock_key.generate(self._rng))]
        del keys[:]
        keys.extend([*other_keys, *current])


def redact(cluster: api.Cluster) -> api.Cluster:
    """Return a copy without keys. Fields are listed explicitly, so new ones stay hidden.

    The signing certificate is not secret, but a client that sent it back without its key would make
    the cluster discard the key.
    """
    redacted = api.Cluster(
        id=cluster.id,
        meta=cluster.meta,
        spec=cluster.spec,
        root_ca=cluster.root_ca,
        blacklisted_certificates=cluster.blacklisted_certificates,
        defaultAddressPool=cluster.defaultAddressPool or [_ADDRESS_POOL],
        subnetSize=cluster.subnetSize or (0 if cluster.defaultAddressPool else _SUBNET_SIZE),
        VXLANUDPPort=cluster.VXLANUDPPort or DEFAULT_DATA_PATH_PORT,
    )
    redacted.spec.ca_config.ClearField("signing_ca_key")
    redacted.spec.ca_config.ClearField("signing_ca_cert")
    redacted.root_ca.ClearField("ca_key")
    if redacted.root_ca.HasField("root_rotation"):
        redacted.root_ca.root_rotation.ClearField("ca_key")
    return redacted


def prune_blacklist(cluster: api.Cluster, now: float) -> None:
    """Remove blacklist entries whose certificates expired more than a week ago."""
    blacklist = cluster.blacklisted_certificates
    for node_id, entry in list(blacklist.items()):
        prune_at = times.seconds(entry.expiry) + _BLACKLIST_GRACE_SECONDS
        if entry.HasField("expiry") and prune_at < now:
            del blacklist[node_id]


def _check_spec(spec: api.ClusterSpec) -> None:
    try:
        _check_durations(spec)
    except InvalidDurationError as error:
        raise invalid_argument() from error
    if spec.annotations.name != defaults.CLUSTER_NAME:
        raise InvalidArgumentError("modification of cluster name is not allowed")


def _check_durations(spec: api.ClusterSpec) -> None:
    ca_config = spec.ca_config
    expiry = nanos(ca_config.node_cert_expiry)
    if ca_config.HasField("node_cert_expiry") and expiry < _MIN_CERT_EXPIRY_NANOS:
        raise InvalidArgumentError("minimum certificate expiry time is: 1h0m0s")
    for policy in spec.acceptance_policy.policies:
        if policy.HasField("secret") and policy.secret.alg.lower() != "bcrypt":
            raise InvalidArgumentError(f"hashing algorithm is not supported: {policy.secret.alg}")
    if nanos(spec.dispatcher.heartbeat_period) < 0:
        raise InvalidArgumentError("heartbeat time period cannot be a negative duration")


def _matches(cluster: api.Cluster, criteria: api.ListClustersRequest.Filters) -> bool:
    annotations = cluster.spec.annotations
    return (
        filters.is_one_of(annotations.name, criteria.names)
        and filters.has_prefix(annotations.name, criteria.name_prefixes)
        and filters.has_prefix(cluster.id, criteria.id_prefixes)
        and filters.has_labels(annotations.labels, criteria.labels)
    )
