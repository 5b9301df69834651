"""The Condition service: puts together what the leader knows."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, times
from swarmd.api.protos.condition_pb2 import (
    GetConditionRequest,
    GetConditionResponse,
    NodeCondition,
)
from swarmd.api.protos.condition_pb2_grpc import ConditionServicer
from swarmd.api.vitals import Vitals
from swarmd.clock import Clock
from swarmd.security.certificates import BadCertificateError, parse_chain
from swarmd.store import Store, get_cluster
from workers.manager.condition.warnings import ClusterState, Validity, build_warnings
from workers.manager.monitoring.lag import Lag

_MOST_CERTIFICATES: Final = 20_000  # whose dates are kept: reading one takes as long as 50 nodes


class ConditionApi(ConditionServicer):
    """`vitals` are the nodes' by id, `lags` those of the managers that do not lead."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        vitals: Callable[[], Mapping[str, Vitals]],
        lags: Callable[[], Mapping[str, Lag]],
    ) -> None:
        self._store = store
        self._clock = clock
        self._vitals = vitals
        self._lags = lags

    async def GetCondition(
        self, request: GetConditionRequest, context: Any
    ) -> GetConditionResponse:
        view, now = self._store.view(), self._clock.now()
        cluster, found = get_cluster(view) or api.Cluster(), view.nodes.find()
        last = view.backups.get(cluster.id)
        vitals, lags = self._vitals(), self._lags()
        root = parse_validity(cluster.root_ca.ca_cert)
        names = _names(found)
        lives = {one.id: _life_of(one, vitals.get(one.id)) for one in found}
        facts = ClusterState(
            managers=sum(map(nodes.is_manager, found)),
            created=times.seconds(cluster.meta.created_at),
            last_backup=times.seconds(last.taken_at) if last is not None else None,
            root=root,
            lags={names[one]: lag.seconds for one, lag in lags.items() if one in names},
            certificates={
                names[one.id]: known
                for one in found
                if (known := lives[one.id])
                and not (nodes.is_manager(one) and known.not_after < now)
            },  # a manager that comes back after its end gets another by itself
        )
        asked = set(request.node_ids)
        reply = GetConditionResponse(
            nodes=[
                _condition(one, vitals.get(one), lags.get(one), lives[one])
                for one in names
                if not asked or one in asked
            ],
            warnings=build_warnings(facts, now),
        )
        if last is not None:
            reply.last_backup_at.CopyFrom(last.taken_at)
        if root is not None:
            reply.root_ca_ends_at.CopyFrom(times.timestamp(root.not_after))
        return reply


def _names(found: Iterable[api.Node]) -> dict[str, str]:
    """Host names by id; of hosts with the same name, the ids."""
    hosts = {one.id: one.description.hostname for one in found}
    count = Counter(hosts.values())
    return {name: host if host and count[host] == 1 else name for name, host in hosts.items()}


def _condition(
    node_id: str, vitals: Vitals | None, lag: Lag | None, certificate: Validity | None
) -> NodeCondition:
    told = NodeCondition(node_id=node_id)
    if vitals is not None:
        told.use.cpu_percent, told.use.memory_bytes = vitals.cpu_percent, vitals.memory_bytes
    if lag is not None:
        told.lag_seconds = lag.seconds
    if certificate is not None:
        told.certificate_ends_at.CopyFrom(times.timestamp(certificate.not_after))
    return told


def _life_of(node: api.Node, vitals: Vitals | None) -> Validity | None:
    """Of its certificate, by the node itself; else by the one that was last issued to it."""
    if vitals is not None:
        return Validity(vitals.certified_from, vitals.certified_until)
    return parse_validity(node.certificate.certificate)


@lru_cache(_MOST_CERTIFICATES)
def parse_validity(pem: bytes) -> Validity | None:
    """Of the first certificate there; None where there is none that can be read."""
    try:
        first = parse_chain(pem)[0] if pem else None
    except BadCertificateError:
        return None
    if first is None:
        return None
    return Validity(first.not_valid_before_utc.timestamp(), first.not_valid_after_utc.timestamp())
