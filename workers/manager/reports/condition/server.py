"""The Condition service, which reports the leader's view of cluster health."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, times
from swarmd.api.protos.artifacts_pb2 import UploadStatus
from swarmd.api.protos.condition_pb2 import GetConditionRequest, GetConditionResponse, NodeCondition
from swarmd.api.protos.condition_pb2_grpc import ConditionServicer
from swarmd.common.clock import Clock
from swarmd.rules.lifecycle import node_loss
from swarmd.rules.scheduling.vitals import Vitals
from swarmd.security.certificates import BadCertificateError, parse_chain
from swarmd.store import Store, get_cluster
from workers.manager.membership.lag import Lag
from workers.manager.reports.condition import abandoned_rolls
from workers.manager.reports.condition.warnings import (
    ClusterState,
    Validity,
    build_warnings,
    is_absent_manager,
)

_CACHE_SIZE: Final = 20_000  # parsing a certificate costs as much as processing 50 nodes


class ConditionApi(ConditionServicer):
    """The Condition servicer. `vitals` and `lags` return measurements by node ID."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        vitals: Callable[[], Mapping[str, Vitals]],
        lags: Callable[[], Mapping[str, Lag]],
        uploads_at_risk: Callable[[], Sequence[UploadStatus]] = tuple,
    ) -> None:
        self._store = store
        self._clock = clock
        self._vitals = vitals
        self._lags = lags
        self._uploads_at_risk = uploads_at_risk

    async def GetCondition(
        self, request: GetConditionRequest, context: Any
    ) -> GetConditionResponse:
        view, now = self._store.view(), self._clock.now()
        cluster, all_nodes = get_cluster(view) or api.Cluster(), view.nodes.find()
        backup = view.backups.get(cluster.id)
        vitals, lags = self._vitals(), self._lags()
        root = parse_validity(cluster.root_ca.ca_cert)
        names = _display_names(all_nodes)
        validities = {node.id: _node_validity(node, vitals.get(node.id)) for node in all_nodes}
        state = ClusterState(
            created=times.seconds(cluster.meta.created_at),
            last_backup=times.seconds(backup.taken_at) if backup is not None else None,
            root=root,
            uploads_at_risk=self._uploads_at_risk(),
            roll=abandoned_rolls.find(view),
            absent_managers=[names[node.id] for node in filter(is_absent_manager, all_nodes)],
            faults=list(self._store.faults.current()),
            pause=next((node_loss.describe_pause(pause, now) for pause in view.pauses.find()), ""),
            lags={names[node_id]: lag.seconds for node_id, lag in lags.items() if node_id in names},
            certificates={
                names[node.id]: validity
                for node in all_nodes
                if (validity := validities[node.id])
                and not (nodes.is_manager(node) and validity.not_after < now)
            },  # a manager replaces its expired certificate automatically when it restarts
        )
        requested = set(request.node_ids)
        reply = GetConditionResponse(
            nodes=[
                _build_condition(
                    node_id, vitals.get(node_id), lags.get(node_id), validities[node_id]
                )
                for node_id in names
                if not requested or node_id in requested
            ],
            warnings=build_warnings(state, now),
        )
        if backup is not None:
            reply.last_backup_at.CopyFrom(backup.taken_at)
        if root is not None:
            reply.root_ca_ends_at.CopyFrom(times.timestamp(root.not_after))
        return reply


def _display_names(all_nodes: Iterable[api.Node]) -> dict[str, str]:
    """Map node IDs to hostnames, or to the ID itself if the hostname is missing or ambiguous."""
    hosts = {node.id: node.description.hostname for node in all_nodes}
    count = Counter(hosts.values())
    return {
        node_id: host if host and count[host] == 1 else node_id for node_id, host in hosts.items()
    }


def _build_condition(
    node_id: str, vitals: Vitals | None, lag: Lag | None, certificate: Validity | None
) -> NodeCondition:
    condition = NodeCondition(node_id=node_id)
    if vitals is not None:
        condition.use.cpu_percent, condition.use.memory_bytes = (
            vitals.cpu_percent,
            vitals.memory_bytes,
        )
    if lag is not None:
        condition.lag_seconds = lag.seconds
    if certificate is not None:
        condition.certificate_ends_at.CopyFrom(times.timestamp(certificate.not_after))
    return condition


def _node_validity(node: api.Node, vitals: Vitals | None) -> Validity | None:
    """Return the validity that the node reported, or that of its last issued certificate."""
    if vitals is not None:
        return Validity(vitals.certified_from, vitals.certified_until)
    return parse_validity(node.certificate.certificate)


@lru_cache(_CACHE_SIZE)
def parse_validity(pem: bytes) -> Validity | None:
    """Return the validity of the first certificate in `pem`, or None if it cannot be parsed."""
    try:
        first = parse_chain(pem)[0] if pem else None
    except BadCertificateError:
        return None
    if first is None:
        return None
    return Validity(first.not_valid_before_utc.timestamp(), first.not_valid_after_utc.timestamp())
