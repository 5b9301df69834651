"""Node-by-node rotation of the root CA.

The control API stores the new root next to the current one, along with an intermediate certificate:
the new root's key, signed by the current root. The signer then uses the new key and appends the
intermediate, so nodes that only trust the old root accept the new certificates.

Every three seconds, a batch of nodes with an old certificate and no pending request is set to
ROTATE. When none is left, one transaction installs the new root and new join tokens.

Nodes report their issuer in their description. All progress is in the store, so a new leader can
resume a rotation at any point.
"""

from collections.abc import Callable, Collection, Iterable
from random import Random
from typing import Final

from swarmd import api
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.security import join_tokens
from swarmd.security.certificates import encode_issuer, parse_chain
from swarmd.security.root_ca import digest
from swarmd.store import Select, Store, WatchOverflowError, WriteTx, get_cluster

log = get_logger(__name__)

PERIOD_SECONDS: Final = 3.0
BATCH_SIZE: Final = 30
ADOPTION_TIMEOUT_SECONDS: Final = 60.0  # agents refresh their description every 20 s
_State = api.IssuanceStatus.State
_PENDING_STATES: Final = frozenset({_State.PENDING, _State.RENEW, _State.ROTATE})


def find_unrotated(nodes: Iterable[api.Node], root_pem: bytes) -> list[api.Node]:
    """Return the nodes that have not yet reported a certificate issued by this root."""
    issuer = encode_issuer(parse_chain(root_pem)[0])
    return [node for node in nodes if _issuer(node) != issuer]


def next_batch(unrotated: Iterable[api.Node], recently_issued: Collection[str]) -> list[str]:
    """Return the IDs of the next nodes to renew, skipping those that just did."""
    candidates = {
        node.id for node in unrotated if node.certificate.status.state not in _PENDING_STATES
    }
    return sorted(candidates.difference(recently_issued))[:BATCH_SIZE]


def find_unreported(unrotated: Iterable[api.Node], root: api.RootCA) -> dict[str, bytes]:
    """Return the certificates from the new root that are not reported yet, by node ID."""
    certificates = {node.id: node.certificate.certificate for node in unrotated}
    return {
        node_id: issued
        for node_id, issued in certificates.items()
        if is_signed_by_next_root(issued, root)
    }


def is_signed_by_next_root(certificate_pem: bytes, root: api.RootCA) -> bool:
    """Return whether the certificate was issued under the root that is being rotated in."""
    intermediate = root.root_rotation.cross_signed_ca_cert
    return bool(intermediate) and intermediate in certificate_pem


def complete_rotation(root: api.RootCA, rng: Random) -> api.RootCA:
    """Return the new root CA, with new join tokens because tokens contain the root's digest."""
    rotation = root.root_rotation
    root_digest = digest(rotation.ca_cert)
    return api.RootCA(
        ca_cert=rotation.ca_cert,
        ca_key=rotation.ca_key,
        ca_cert_hash=root_digest,
        join_tokens=api.JoinTokens(
            worker=join_tokens.generate(root_digest, rng),
            manager=join_tokens.generate(root_digest, rng),
        ),
        last_forced_rotation=root.last_forced_rotation,
    )


class RootRotation:
    """The leader component that drives root rotations."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._remaining = -1
        self._issued_at: dict[tuple[str, bytes], float] = {}

    async def run(self) -> None:
        """Process rotations until cancelled."""
        backoff = Backoff(1.0, 30.0, self._rng)
        while True:
            try:
                await self._wait_for_rotation()
                await self._step()
                backoff.reset()
            except WatchOverflowError:
                continue
            except SwarmError as error:
                delay = backoff.next()
                log.warning("root CA rotation is delayed", extra=fields(reason=error))
                await self._clock.sleep(delay)

    async def _wait_for_rotation(self) -> None:
        """Wait until a rotation is in progress."""
        async with self._store.watch(Select(api.Cluster)) as watcher:
            while not self._root().HasField("root_rotation"):
                self._remaining = -1
                self._issued_at.clear()
                await watcher.next()

    async def _step(self) -> None:
        root = self._root()
        unrotated = find_unrotated(self._store.view().nodes.find(), root.root_rotation.ca_cert)
        if not unrotated:
            await self._store.update(lambda tx: self._finish(tx, root))
            log.info("root CA rotation finished", extra=fields(digest=self._root().ca_cert_hash))
            return
        if len(unrotated) != self._remaining:
            self._remaining = len(unrotated)
            log.info("root CA rotation in progress", extra=fields(nodes_left=len(unrotated)))
        marked = next_batch(unrotated, self._find_recently_issued(find_unreported(unrotated, root)))
        await self._store.batch([_mark(node_id) for node_id in marked])
        await self._clock.sleep(PERIOD_SECONDS)

    def _find_recently_issued(self, issued: dict[str, bytes]) -> set[str]:
        """Return the nodes that still have time to report their new certificate."""
        now = self._clock.monotonic()
        self._issued_at = {key: self._issued_at.get(key, now) for key in issued.items()}
        issue_times = self._issued_at.items()
        return {
            node_id
            for (node_id, _), issued_at in issue_times
            if now - issued_at < ADOPTION_TIMEOUT_SECONDS
        }

    def _finish(self, tx: WriteTx, expected: api.RootCA) -> None:
        """Install the new root, unless another rotation has replaced this one."""
        current = get_cluster(tx)
        if current is not None and current.root_ca == expected:
            cluster = tx.clusters.copy(current.id)
            cluster.root_ca.CopyFrom(complete_rotation(expected, self._rng))
            tx.clusters.update(cluster)

    def _root(self) -> api.RootCA:
        cluster = get_cluster(self._store.view())
        return cluster.root_ca if cluster is not None else api.RootCA()


def _issuer(node: api.Node) -> tuple[bytes, bytes]:
    tls_info = node.description.tls_info
    return tls_info.cert_issuer_subject, tls_info.cert_issuer_public_key


def _mark(node_id: str) -> Callable[[WriteTx], None]:
    def change(tx: WriteTx) -> None:
        node = tx.nodes.copy(node_id)
        if node.certificate.status.state not in _PENDING_STATES:
            node.certificate.status.state = _State.ROTATE
            tx.nodes.update(node)

    return change
