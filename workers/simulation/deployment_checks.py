"""The invariants of deployments, which are checked in the transaction that could violate them.

The simulation has one stack. A release is the container spec of each of its services.
"""

import copy
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.protos.revisions_pb2 import Revision, StackHistory, StackRevision
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import deployments
from swarmd.store import Created, Deleted, ReadTx, by
from workers.simulation import coverage, model
from workers.simulation.engine import BAD_RELEASE
from workers.simulation.invariants import Violations, describe_task
from workers.simulation.outcome_checks import OutcomeChecker

STACK: Final = "shop"
MIGRATION: Final = f"{STACK}_migrate"
Services = Mapping[str, api.Service]
Release = Mapping[str, api.ContainerSpec]
_ACTIVE: Final = (Deployment.RUNNING, Deployment.ROLLING_BACK)
_KINDS: Final = (Deployment, StackHistory, Revision, api.Service, api.Secret)


def is_in_stack(service: api.Service) -> bool:
    return service.spec.annotations.labels.get(labels.STACK) == STACK


def stack_services(tx: ReadTx) -> dict[str, api.Service]:
    return {item.spec.annotations.name: item for item in tx.services.find() if is_in_stack(item)}


def find_unfinished(tx: ReadTx) -> Iterator[str]:
    for deployment in tx.deployments.find():
        if deployment.state in _ACTIVE:
            yield f"{describe(deployment)} has not ended"


def describe(deployment: Deployment) -> str:
    action = Deployment.Action.Name(deployment.action)
    return f"{action} {deployment.id[:6]} ({Deployment.State.Name(deployment.state)})"


class DeploymentChecker:
    """The checks that need to remember earlier transactions, including those of earlier leaders."""

    def __init__(self) -> None:
        self.requests: dict[str, StartDeploymentRequest] = {}
        self.outcomes = OutcomeChecker(self.requests)
        self._releases: dict[int, Release] = {}  # by stack revision
        self._before: dict[str, Services] = {}  # by deployment
        self._foreign: dict[str, set[str]] = {}  # the services that other clients changed since
        self._returned_at: dict[str, int] = {}  # the version at which each node was last down
        self._started_at: dict[str, int] = {}  # the first version of each deployment
        self._has_run: set[tuple[str, str]] = set()
        self._crashed: set[str] = set()  # the specs that failed before they were replaced
        self._untried: set[str] = set()  # the specs that succeeded because they were stopped
        self._targets: set[int] = set()
        self._deployed: tuple[int, Release] = 0, {}  # the last success without a defect

    def check(self, tx: ReadTx, events: Sequence[Any], actor: str) -> Violations:
        """Check the events of one change, which `tx` already includes."""
        if not self.requests:
            return
        yield from self.outcomes.check(tx, events)
        for task in (event.object for event in events if isinstance(event.object, api.Task)):
            if task.status.state in (model.RUNNING, model.COMPLETE):
                self._has_run.add((task.service_id, str(task.spec.container)))
            elif task.status.state == api.TaskState.FAILED:
                service = tx.services.get(task.service_id) or api.Service()
                if task.spec.container == service.spec.task.container:
                    self._crashed.add(str(_normalized(task.spec.container)))
        for event in (event for event in events if isinstance(event.object, api.Node)):
            if getattr(event, "old", event.object).status.state == api.NodeStatus.State.DOWN:
                self._returned_at[event.object.id] = event.object.meta.version.index
        if any(isinstance(event.object, _KINDS) for event in events):
            yield from self._check_stack(tx, events, actor)

    def _check_stack(self, tx: ReadTx, events: Sequence[Any], actor: str) -> Violations:
        current = stack_services(tx)
        before = _undo(events, api.Service, list(current.values()))
        previous = {item.spec.annotations.name: item for item in before if is_in_stack(item)}
        history = next(iter(_undo(events, StackHistory, tx.stack_histories.find())), StackHistory())
        self._remember(tx, history, _release(previous))
        yield from self._check_retained(tx, history)
        changed = [item for name, item in previous.items() if _spec(current, name) != item.spec]
        writes = [e for e in events if isinstance(e.object, Deployment) and type(e) is not Deleted]
        if not writes and actor == "user":
            for names in self._foreign.values():
                names.update(service.spec.annotations.name for service in changed)
        for event in writes:
            new, old = event.object, getattr(event, "old", Deployment())
            if isinstance(event, Created):
                self._before[new.id], self._foreign[new.id] = previous, set()
                self._started_at[new.id] = new.meta.version.index
            yield from _check_lock(tx, new, old, changed)
            yield from _check_migrations(tx, new, changed)
            yield from _check_order(tx, new, changed, current)
            if new.restored != old.restored and not self.requests[new.id].revision:
                yield from self._check_target(new, _release(previous))
            if new.state == Deployment.SUCCEEDED:
                self._remember_success(new, current)
                yield from self._check_success(tx, new, current)
            elif new.state == Deployment.ROLLED_BACK:
                yield from self._check_rollback(tx, new, current)

    def _remember(self, tx: ReadTx, old: StackHistory, release: Release) -> None:
        """Record the release of the last revision, and of any that confirms its recovery."""
        added = [item for new in tx.stack_histories.find() for item in new.revisions]
        for last in old.revisions[-1:]:
            for revision in (last, *added):
                if revision.members == last.members:
                    self._releases[revision.number] = release

    def _remember_success(self, deployment: Deployment, current: Services) -> None:
        release = _release(current)
        if deployment.action not in deployments.OPERATIONS:
            stopped = (name for name, item in current.items() if stopping.is_stopped(item.spec))
            self._untried.update(str(release[name]) for name in stopped)
        if deployment.action == Deployment.DEPLOY and not _has_defect(release):
            self._deployed = deployment.revision, release

    def _check_target(self, deployment: Deployment, previous: Release) -> Violations:
        """Judge a rollback's choice by its programs' defects, and not by the history's marks."""
        is_repeated = deployment.restored in self._targets
        self._targets.add(deployment.restored)
        if not coverage.applies("good-target", {"repeated rollback": is_repeated}):
            return
        release, subject = self._releases[deployment.restored], describe(deployment)
        for name, container in sorted(release.items()):
            has_crashed = BAD_RELEASE in container.env and str(container) in self._crashed
            if (
                has_crashed
                and str(container) not in self._untried
                and container != previous.get(name)
            ):
                yield "good-target", f"{subject} restores the broken release of {name}"
        number, deployed = self._deployed
        is_healthy = not any(str(container) in self._crashed for container in deployed.values())
        if deployment.action == Deployment.DEPLOY and is_healthy and deployment.restored < number:
            yield "good-target", f"{subject} goes back beyond revision {number}, which works"

    def _check_success(self, tx: ReadTx, deployment: Deployment, current: Services) -> Violations:
        coverage.evaluate("succeeded")
        request, release = self.requests[deployment.id], _release(current)
        expected = {spec.annotations.name: spec.task.container for spec in request.specs}
        if deployment.action == Deployment.ROLLBACK:
            expected = dict(self._releases[deployment.restored])
        # Another client may change the services that a rollback leaves alone.
        exempt = self._foreign[deployment.id] - {member.name for member in deployment.members}
        problems = [
            f"{name} has another spec"
            for name in expected
            if name not in exempt and not _matches(release.get(name), expected[name], deployment)
        ]
        if request.prune or deployment.action == Deployment.ROLLBACK:
            problems += [f"{name} was not removed" for name in sorted(release.keys() - expected)]
        for member in deployment.members:
            if member.name in current and (member.change or member.name in expected):
                problems += self._find_unconverged(tx, deployment, current[member.name])
        for problem in problems:
            yield "succeeded", f"{describe(deployment)}: {problem}"

    def _check_rollback(self, tx: ReadTx, deployment: Deployment, current: Services) -> Violations:
        """Compare the stack with the checkpoint, except services that another client changed."""
        coverage.evaluate("rolled-back")
        problems, before, exempt = [], self._before[deployment.id], self._foreign[deployment.id]
        expected, release = self._releases[deployment.checkpoint.revision], _release(current)
        if (release.keys() ^ expected.keys()) - exempt:
            problems.append(f"the stack has {sorted(release)} instead of {sorted(expected)}")
        for name in sorted((release.keys() & expected.keys()) - exempt):
            old, new = before.get(name, current[name]).spec, current[name].spec
            if release[name] != expected[name]:
                problems.append(f"{name} has another spec than the checkpoint")
            if stopping.started(old).replicated != stopping.started(new).replicated:
                problems.append(f"{name} has another replica count than before")
            # The finished job of a stopped stack is stopped too, or it would run again.
            is_held = new.HasField("replicated_job") and stopping.is_stopped(new)
            was_halted = before.get(name, current[name]).deployed_scale.held
            if (stopping.is_stopped(old) and not was_halted) != stopping.is_stopped(
                new
            ) and not is_held:
                problems.append(f"{name} has another stopped state than before")
        for member in deployment.rollback_members:
            if member.name in current and member.name not in exempt:
                problems += self._find_unconverged(tx, deployment, current[member.name])
        for problem in problems:
            yield "rolled-back", f"{describe(deployment)}: {problem}"

    def _find_unconverged(
        self, tx: ReadTx, deployment: Deployment, service: api.Service
    ) -> Iterator[str]:
        spec, tasks = service.spec, tx.tasks.find(by.service(service.id))
        is_unneeded = services.is_job(service) and spec.annotations.name != MIGRATION
        if runs.is_scheduled(service) or (is_unneeded and deployment.restored):
            return
        # Starting a service neither resumes its paused update nor promotes its canary.
        # It runs the previous release if the new one has yet to be migrated, and must report that.
        notice = f"{spec.annotations.name} runs its previous release"
        falls_back = any(text.startswith(notice) for text in deployment.warnings)
        is_held = service.HasField("canary") or (
            deployment.action == Deployment.START
            and (services.update_paused(service) or falls_back)
        )
        keeps_release = deployment.action == Deployment.START and any(
            history.revisions[-1].outcome in (StackRevision.FAILED, StackRevision.INTERRUPTED)
            for history in tx.stack_histories.find()
        )
        if not stopping.is_stopped(spec) and not coverage.applies(
            "succeeded",
            {"canary or paused update": is_held, "start after a failure": keeps_release},
        ):
            return
        for task in tasks:
            is_outdated = model.is_desired(task) and task.spec.container != spec.task.container
            node = tx.nodes.get(task.node_id)
            # A paused node keeps the task of a global service. One that was down catches up later.
            was_down = self._returned_at.get(task.node_id, 0) > self._started_at[deployment.id]
            is_due = is_outdated and node is not None and model.takes_tasks(node) and not was_down
            # A task that is assigned and removed in one commit never starts.
            is_withdrawn = task.status.state == model.ASSIGNED and not model.is_desired(task)
            if (is_due or (stopping.is_stopped(spec) and not is_withdrawn)) and _is_live(tx, task):
                yield f"{describe_task(task)} still runs"
        needs_task = spec.replicated.replicas or (
            spec.replicated_job.max_concurrent and spec.replicated_job.total_completions
        )
        if needs_task and (service.id, str(spec.task.container)) not in self._has_run:
            yield f"no task of {spec.annotations.name} has run its spec"

    def _check_retained(self, tx: ReadTx, old: StackHistory) -> Violations:
        working, histories = _last_working(old), tx.stack_histories.find()
        if working is None or not coverage.applies("retained", {"stack is removed": not histories}):
            return
        # A success may be withdrawn, but the revision stays.
        same = (item for item in histories[0].revisions if item.number == working.number)
        kept = next(same, None) or _last_working(histories[0])
        if kept is None or kept.number < working.number:
            yield "retained", f"revision {working.number} worked last, but is gone"
            return
        for name, member in sorted(kept.members.items()):
            # A service's first revision is only stored when it changes.
            source = tx.revisions.get(f"{member.service_id}-{member.revision}") or tx.services.get(
                member.service_id
            )
            container = None if source is None else source.spec.task.container
            if container is None or (
                kept.number == working.number
                and _normalized(container) != self._releases[kept.number].get(name)
            ):
                yield "retained", f"revision {kept.number} has lost the spec of {name}"
            elif not all(tx.secrets.get(secret.secret_id) for secret in container.secrets):
                yield "retained", f"revision {kept.number} has lost a secret of {name}"


def _check_lock(
    tx: ReadTx, new: Deployment, old: Deployment, changed: Sequence[api.Service]
) -> Violations:
    coverage.evaluate("lock", "final")
    if old.state not in _ACTIVE:
        yield "final", f"{describe(old)} is changed after its end"
    if changed and f"stack {STACK}" not in new.locks:
        yield "lock", f"{describe(new)} changes the stack without its lock"
    for other in tx.deployments.find():
        if other.id != new.id and other.state in _ACTIVE and set(other.locks) & set(new.locks):
            yield "lock", f"{describe(new)} shares a lock with {describe(other)}"


def _check_migrations(
    tx: ReadTx, deployment: Deployment, changed: Sequence[api.Service]
) -> Violations:
    """Check that no changed migration was running, because any change replaces its tasks."""
    for job in (item for item in changed if item.spec.annotations.name == MIGRATION):
        if coverage.applies("migration", {"stack stop": deployment.action == Deployment.STOP}):
            for task in tx.tasks.find(by.service(job.id)):
                is_current = task.job_iteration == job.job_status.job_iteration
                if is_current and model.is_desired(task) and _is_live(tx, task):
                    yield "migration", f"{describe(deployment)} replaces {describe_task(task)}"


def _check_order(
    tx: ReadTx, deployment: Deployment, changed: Sequence[api.Service], current: Services
) -> Violations:
    """Check that no other program changes before the deployment's migration has completed."""
    members = {member.name: member for member in deployment.members if member.change}
    is_switch = deployment.action == Deployment.DEPLOY and deployment.state == Deployment.RUNNING
    if not (is_switch and MIGRATION in members and MIGRATION in current) or deployment.ending:
        return
    job = current[MIGRATION]
    has_completed = not members[MIGRATION].pending and any(
        task.job_iteration == job.job_status.job_iteration and task.status.state == model.COMPLETE
        for task in tx.tasks.find(by.service(job.id))
    )
    is_left_out = runs.is_disabled(job.spec) or runs.is_skipped(job)
    for name in (item.spec.annotations.name for item in changed):
        is_due = name not in (MIGRATION, f"{STACK}_archive")
        applies = is_due and coverage.applies("order", {"migration is left out": is_left_out})
        if applies and not has_completed:
            yield "order", f"{describe(deployment)} changes {name} before its migration"


def _has_defect(release: Release) -> bool:
    return any(BAD_RELEASE in container.env for container in release.values())


def _matches(
    actual: api.ContainerSpec | None, expected: api.ContainerSpec, deployment: Deployment
) -> bool:
    """Compare two specs. A rollback may keep later versions of secrets, if it reports them."""
    if actual is None:
        return False
    allowed = copy.deepcopy(expected)
    for old, new in zip(allowed.secrets, actual.secrets, strict=False):
        if any(f"keeps secret {new.secret_name} " in text for text in deployment.warnings):
            old.secret_id, old.secret_name = new.secret_id, new.secret_name
    return actual == allowed


def _undo(events: Sequence[Any], kind: type, objects: Sequence[Any]) -> list[Any]:
    """Return the objects of a kind as they were before the events."""
    result = {item.id: item for item in objects}
    for event in reversed([event for event in events if isinstance(event.object, kind)]):
        if isinstance(event, Created):
            result.pop(event.object.id, None)
        else:
            result[event.object.id] = getattr(event, "old", event.object)
    return list(result.values())


def _is_live(tx: ReadTx, task: api.Task) -> bool:
    node = tx.nodes.get(task.node_id)
    is_reachable = node is not None and node.status.state != api.NodeStatus.State.DOWN
    return is_reachable and model.may_run(task)


def _spec(stack: Services, name: str) -> api.ServiceSpec | None:
    return stack[name].spec if name in stack else None


def _release(stack: Services) -> Release:
    return {name: _normalized(item.spec.task.container) for name, item in stack.items()}


def _normalized(container: api.ContainerSpec) -> api.ContainerSpec:
    """Return the spec without repeated variables, which make no revision."""
    result = copy.deepcopy(container)
    result.env[:] = list(dict.fromkeys(container.env))
    return result


def _last_working(history: StackHistory) -> StackRevision | None:
    working = [item for item in history.revisions if item.outcome == StackRevision.SUCCEEDED]
    return working[-1] if working else None
