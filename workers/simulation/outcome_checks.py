"""The invariants that make a deployment's outcome final, and its rollback safe."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.protos.revisions_pb2 import StackHistory, StackRevision
from swarmd.rules.lifecycle import dependencies
from swarmd.store import Created, ReadTx, Updated, by
from workers.simulation import coverage, model
from workers.simulation.invariants import Violations, describe_task

_FAILURES: Final = (StackRevision.FAILED, StackRevision.INTERRUPTED)


@dataclass(frozen=True, slots=True)
class _Halted:
    """The spec of a failed deployment, and the slots that must not run it. None means all."""

    deployment_id: str
    spec: api.ServiceSpec
    slots: set[int] | None


class OutcomeChecker:
    """The state of these checks, which outlives leaders."""

    def __init__(self, requests: Mapping[str, StartDeploymentRequest]) -> None:
        self._rejected_at = 0
        self._requests = requests
        self._halted: dict[str, _Halted] = {}
        self._allowed: set[tuple[str, bytes]] = set()  # the specs that a node could have started
        self._history = StackHistory()
        self._down_at_start: set[str] = set()  # the IDs of services, for the last deployment

    def reject(self, revision: int) -> None:
        """Record the stack's revision at a rejection. A safe rollback then commits nothing."""
        self._rejected_at = revision
        if revision == self._working:
            coverage.evaluate("safe-rollback")

    def check(self, tx: ReadTx, events: Sequence[Any]) -> Violations:
        """Check the events of one change, which `tx` already includes."""
        changed = [
            e for e in events if isinstance(e, Updated) and isinstance(e.object, api.Service)
        ]
        for update in changed:
            if update.old.spec != update.object.spec:
                self._halted.pop(update.object.id, None)
        for event in (event for event in events if isinstance(event, Created | Updated)):
            item = event.object
            if isinstance(item, api.Task):
                yield from self._check_task(tx, item)
            elif isinstance(item, StackHistory) and isinstance(event, Updated):
                yield from _check_history(event.old, item)
            elif isinstance(item, Deployment):
                if isinstance(event, Created):
                    yield from self._check_start(tx, item)
                elif item.action == Deployment.DEPLOY and event.old.state == Deployment.RUNNING:
                    yield from self._check_failure(tx, item)
                if item.restored:
                    yield from self._check_secrets(item, changed)
        self._history = next(iter(tx.stack_histories.find()), StackHistory())

    @property
    def _working(self) -> int:
        """The number of the revision before this change if it has succeeded, or 0."""
        last = self._history.revisions[-1:]
        return last[0].number if last and last[0].outcome == StackRevision.SUCCEEDED else 0

    def _check_task(self, tx: ReadTx, task: api.Task) -> Violations:
        if not (model.is_desired(task) and model.may_run(task)):
            return
        self._allowed.add((task.service_id, task.spec.container.SerializeToString()))
        halted = self._halted.get(task.service_id)
        deployment = halted and tx.deployments.get(halted.deployment_id)
        if deployment and deployment.state not in (Deployment.FAILED, Deployment.CANCELLED):
            del self._halted[task.service_id]  # the commit that ended it has failed
        elif halted is not None and (halted.slots is None or task.slot in halted.slots):
            coverage.evaluate("stays-failed")
            if task.spec.container == halted.spec.task.container:
                yield "stays-failed", f"{describe_task(task)} runs the spec of a failed deployment"

    def _check_start(self, tx: ReadTx, deployment: Deployment) -> Violations:
        if deployment.action == Deployment.DEPLOY:
            wanted = filter(model.is_desired, tx.tasks.find())
            self._down_at_start = {task.service_id for task in wanted if _is_down(tx, task)}
        request, rejected_at = self._requests[deployment.id], self._rejected_at
        self._rejected_at = 0
        is_plain = request.action == Deployment.ROLLBACK and not request.revision
        if is_plain and 0 < rejected_at == self._working != deployment.restored:
            yield "safe-rollback", f"a rollback undoes revision {rejected_at} after a rejection"

    def _check_failure(self, tx: ReadTx, deployment: Deployment) -> Violations:
        blamed = {failure.service for failure in deployment.failures}
        known = {item.number: item for item in self._history.revisions}
        checkpoint = known.get(deployment.checkpoint.revision, StackRevision())
        changed = {member.name for member in deployment.members if member.change}
        awaited = dependencies.awaited(  # A rollback may already have removed these services.
            api.Service(spec=spec)
            for spec in self._requests[deployment.id].specs
            if spec.annotations.name in changed
        )
        for member in deployment.members:
            service = tx.services.get(member.service_id)
            if service is None or member.stopped:  # only another client can have started it
                continue
            wanted = list(filter(model.is_desired, tx.tasks.find(by.service(service.id))))
            entry = StackRevision.Member(service_id=service.id, revision=member.revision)
            if not member.change and checkpoint.members.get(member.name) == entry:
                applies = coverage.applies(
                    "hotfix",
                    {
                        "awaited": member.name in awaited,
                        "was up": service.id not in self._down_at_start,
                    },
                )
                if applies and member.name in blamed and any(_is_down(tx, task) for task in wanted):
                    yield "hotfix", f"unchanged {member.name} on a down node fails a deployment"
            elif (
                member.change
                and not member.pending
                and deployment.state in (Deployment.FAILED, Deployment.CANCELLED)
            ):
                self._expect_halt(deployment, service, wanted)

    def _expect_halt(
        self, deployment: Deployment, service: api.Service, wanted: Sequence[api.Task]
    ) -> None:
        container = service.spec.task.container
        is_own = any(
            item.task.container == container for item in self._requests[deployment.id].specs
        )
        is_changed = not is_own or deployment.interrupted or service.HasField("canary")
        if coverage.applies("stays-failed", {"changed by another client": is_changed}):
            reached = {task.slot for task in wanted if task.spec.container == container}
            spared = {task.slot for task in wanted if task.slot} - reached
            has_begun = (service.id, container.SerializeToString()) in self._allowed
            self._halted[service.id] = _Halted(
                deployment.id, service.spec, spared if has_begun else None
            )

    def _check_secrets(self, deployment: Deployment, changed: Sequence[Any]) -> Violations:
        for event in changed:
            name = event.object.spec.annotations.name
            old, new = _secret_version(event.old), _secret_version(event.object)
            coverage.evaluate("rotated")
            is_named = any(name in text and "superseded" in text for text in deployment.warnings)
            if 0 < new < old and not is_named:
                yield (
                    "rotated",
                    f"a rollback silently returns {name} to version {new} of its secret",
                )


def _check_history(old: StackHistory, new: StackHistory) -> Violations:
    failed = {item.number for item in old.revisions if item.outcome in _FAILURES}
    for item in new.revisions:
        if item.number in failed and item.outcome not in _FAILURES:
            yield "stays-failed", f"revision {item.number} is no longer listed as failed"


def _secret_version(service: api.Service) -> int:
    names = (item.secret_name for item in service.spec.task.container.secrets)
    return max((int(name.partition(".")[2] or 1) for name in names), default=0)


def _is_down(tx: ReadTx, task: api.Task) -> bool:
    node = tx.nodes.get(task.node_id)
    return node is not None and node.status.state == api.NodeStatus.State.DOWN
