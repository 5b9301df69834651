"""Evaluate a deployment's service again only after something that it depends on has changed."""

import math
from typing import Final, NamedTuple

from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules.releases import deployments
from swarmd.rules.releases.verdicts import Verdict
from swarmd.store import ReadTx, by
from workers.manager.deployments import build_tasks
from workers.manager.deployments.statuses import Status, get_status

_RECHECK_SECONDS: Final = 1.0


class _Entry(NamedTuple):
    inputs: object
    expires_at: float
    status: Status | None


class StatusCache:
    """The statuses of one deployment's services, for as long as it stays in one state."""

    def __init__(self) -> None:
        self._nodes: object = None
        self._entries: dict[int, _Entry] = {}
        self.evaluated = 0
        """The number of services and tasks that the last call had to evaluate."""

    def read(
        self, tx: ReadTx, deployment: Deployment, now: float, monotonic: float
    ) -> list[tuple[Deployment.Member, Status]]:
        """Return the services that the deployment waits for, with their progress."""
        if (nodes := tx.nodes.find()) != self._nodes:
            self._nodes, self._entries = nodes, {}
        result, self.evaluated, phase = [], 0, (deployment.since, deployment.next_step)
        for index, member in enumerate(deployments.current_members(deployment)):
            key, entry = member.service_id, self._entries.get(index)
            current = [
                *(tx.tasks.find(by.service(key)) if key else ()),
                *build_tasks.find(tx, member),
            ]
            # Stored objects are immutable, so unchanged ones compare by identity.
            inputs = phase, member, tx.services.get(key), tx.breakers.get(key), current
            if entry is None or monotonic >= entry.expires_at or entry.inputs != inputs:
                status = get_status(tx, deployment, member, now)
                entry = self._entries[index] = _Entry(inputs, monotonic + _lifetime(status), status)
                self.evaluated += 1 + len(current)
            if entry.status is not None:
                result.append((member, entry.status))
        return result


def _lifetime(status: Status | None) -> float:
    """Return for how long a status is valid. A wait also depends on pins, leases and services."""
    is_settled = status and status.progress.verdict is Verdict.CONVERGED and not status.warning
    return math.inf if is_settled else _RECHECK_SECONDS
