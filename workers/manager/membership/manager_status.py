"""Tracking of the managers' addresses, reachability and leadership."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.concurrency import sleep_aligned
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.store import ReadTx, Store, WriteTx, by
from workers.manager.membership.ca.external import LoadCertificates
from workers.manager.membership.lag import Lag
from workers.manager.membership.reachability import HealthProber

log = get_logger(__name__)
_REACHABLE: Final = api.RaftMemberStatus.Reachability.REACHABLE
_UNREACHABLE: Final = api.RaftMemberStatus.Reachability.UNREACHABLE
_POLL_SECONDS: Final = 1.0
_ALONE_POLL_SECONDS: Final = 2.0


class ManagerStatus:
    """The leader component that maintains the `manager_status` field of nodes."""

    def __init__(
        self,
        store: Store,
        node_id: str,
        load_certificates: LoadCertificates,
        clock: Clock,
        *,
        address: Callable[[], str],
        why_single_manager: Callable[[], str],
    ) -> None:
        """Create the component.

        `address` returns the advertised address, and `why_single_manager` returns why no manager
        can be added. Either may return an empty string.
        """
        self._store = store
        self._load_certificates = load_certificates
        self._clock = clock
        self._node_id = node_id
        self._address = address
        self.why_single_manager = why_single_manager
        self.lags: dict[str, Lag] = {}
        """The replication lag of the other managers by node ID, measured while leading."""

    def status(self, node_id: str) -> api.ManagerStatus | None:
        """Return the node's manager status, or None if it is not a manager."""
        node = self._store.view().nodes.get(node_id)
        return node.manager_status if node and node.HasField("manager_status") else None

    async def run(self) -> None:
        """Record the leader once, then which managers are reachable, until cancelled."""
        self.lags.clear()
        await self._refresh(None)
        async with HealthProber(self._load_certificates) as prober:
            while True:
                await self._refresh(prober)
                if len(self._managers(self._store.view())) > 1:
                    await self._clock.sleep(_POLL_SECONDS)
                else:
                    await sleep_aligned(self._clock, _ALONE_POLL_SECONDS)

    async def _refresh(self, prober: HealthProber | None) -> None:
        """Update the statuses. A failed write is retried on the next poll."""
        try:
            states = await self._probe(prober) if prober is not None else {}
            if prober is None or states or not self._is_recorded():
                await self._store.update(partial(self._write_statuses, states=states))
        except SwarmError as error:
            log.warning("cannot update the status of the managers", extra=fields(reason=error))

    def _is_recorded(self) -> bool:
        """Return whether this manager's own status is up to date."""
        status = self.status(self._node_id)
        return (
            status is not None
            and bool(status.leader and status.raft_id)
            and status.reachability == _REACHABLE
            and self._address() in ("", status.addr)
        )

    async def _probe(self, prober: HealthProber) -> Mapping[str, bool]:
        """Measure the lag of the other managers and return whether each one is reachable."""
        managers = self._managers(self._store.view())
        others = {
            node.id: node.manager_status.addr for node in managers if node.id != self._node_id
        }
        newest, now = self._store.version, self._clock.monotonic()
        reached = await prober.probe(others.values()) if others else {}
        versions = {
            node_id: version
            for node_id, address in others.items()
            if (version := reached.get(address))
        }
        self.lags = {node_id: self.lags.get(node_id, Lag()) for node_id in versions}
        for node_id, version in versions.items():
            self.lags[node_id].update(version, newest, now)
        return {node_id: address in reached for node_id, address in others.items()}

    def _write_statuses(self, tx: WriteTx, states: Mapping[str, bool]) -> None:
        for manager in self._managers(tx):
            node = tx.nodes.copy(manager.id)
            status = node.manager_status
            status.leader = node.id == self._node_id
            if status.leader:
                status.addr = self._address() or status.addr
            if status.leader or node.id in states:
                is_reachable = states.get(node.id, True)
                status.reachability = _REACHABLE if is_reachable else _UNREACHABLE
            status.raft_id = status.raft_id or _next_raft_id(tx)
            if status != manager.manager_status:
                tx.nodes.update(node)

    def _managers(self, tx: ReadTx) -> list[api.Node]:
        """Return this manager and all managers that have announced an address."""
        managers = tx.nodes.find(by.role(api.NodeRole.MANAGER))
        return [node for node in managers if node.id == self._node_id or node.manager_status.addr]


def _next_raft_id(tx: ReadTx) -> int:
    """Return an unused Raft ID. The field is only set for compatibility with SwarmKit."""
    managers = tx.nodes.find(by.role(api.NodeRole.MANAGER))
    return max((node.manager_status.raft_id for node in managers), default=0) + 1
