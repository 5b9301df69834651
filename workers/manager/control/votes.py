"""Decide whether the quorum survives the demotion of a manager."""

from typing import NamedTuple

from swarmd import api
from swarmd.store import ReadTx, by


class Votes(NamedTuple):
    """The managers that would remain, and how many of them respond."""

    total: int
    reachable: int

    @property
    def is_quorum(self) -> bool:
        return self.reachable > self.total // 2


def without(tx: ReadTx, node_id: str) -> Votes:
    """Count the other managers, except for those that are being demoted."""
    remaining = [
        manager.manager_status.reachability
        for manager in tx.nodes.find(by.role(api.NodeRole.MANAGER))
        if manager.id != node_id and manager.spec.desired_role == api.NodeRole.MANAGER
    ]
    return Votes(len(remaining), remaining.count(api.RaftMemberStatus.REACHABLE))
