"""The transaction that begins a deployment."""

import copy
import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.deployments_pb2 import (
    AwaitChangesRequest,
    Deployment,
    StartDeploymentRequest,
    StartDeploymentResponse,
    StartOperationRequest,
    StartRemovalRequest,
)
from swarmd.api.protos.revisions_pb2 import RevisionNote, StackHistory, StackRevision
from swarmd.common import ids
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, manual_changes, stopping, switching
from swarmd.rules.networking import domains
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import canaries, commits, deployments, payload_versions
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.history import (
    builds,
    recording,
    secret_rotation,
    service_history,
    sources,
    stack_history,
)
from workers.manager.common.placement import exclusive, unfinished_updates
from workers.manager.common.placement.data_changes import DataChanges
from workers.manager.control import (
    domain_checks,
    env_formats,
    names,
    payloads,
    restore,
    service_writes,
    stack_targets,
)
from workers.manager.deployments import (
    build_tasks,
    changes,
    excuses,
    operations,
    outcomes,
    phases,
    program_changes,
    pruning,
    removals,
    requests,
    rotation_checks,
    service_changes,
)
from workers.manager.deployments.rollbacks import Rollback
from workers.manager.orchestrators import manual_starts

_RETAINED_PER_SUBJECT: Final = 10
_RETAINED: Final = 200
_UNLISTED_SECONDS: Final = 120.0  # lets the client of an operation reconnect and read its outcome
_WAITING_SECONDS: Final = 7 * 86_400.0  # A killed client leaves its request in the queue.
_MAX_SESSION_CHARS: Final = 64
_RECENT_DIRECTORIES: Final = 10
_MAX_PATH_CHARS: Final = 4096
Operation = StartOperationRequest | AwaitChangesRequest | StartRemovalRequest


class Blocked(Exception):  # noqa: N818 - not an error
    """Raised to abandon the transaction of a deployment that has to wait."""

    def __init__(self, response: StartDeploymentResponse) -> None:
        self.response = response


def history_of(tx: ReadTx, lock: str = "") -> list[Deployment]:
    """Return the deployments that have a lock, or any lock, oldest first."""
    matching = (
        item for item in tx.deployments.find() if (lock in _locks(item) if lock else _locks(item))
    )
    return sorted(matching, key=lambda item: item.sequence)


def _locks(deployment: Deployment) -> Sequence[str]:
    """Return the locks that others wait for. An active removal has them without waiting itself."""
    if deployment.action == Deployment.REMOVAL and deployments.is_active(deployment):
        return [deployments.stack_lock(stack) for stack in deployment.scope if stack]
    return deployment.locks


def confirm_current(tx: WriteTx, stack: str, now: float) -> StackHistory:
    """Record that the current revision works if it does, and return the stack's history.

    It may come from another client, or have recovered after its deployment failed.
    """
    history = stack_history.read_with_failures(tx, stack, now)
    if not history.revisions or history.revisions[-1].outcome == StackRevision.SUCCEEDED:
        return history
    note = RevisionNote(cause=RevisionNote.UPDATE, time=times.timestamp(now))
    note.origin.author = "swarmd"
    outcomes.confirm(tx, stack, note, now, seen=())
    return stack_history.read_with_failures(tx, stack, now)


@dataclass(slots=True)
class Plan:
    """A new deployment, and the specs that are not stored until it applies them."""

    tx: WriteTx
    request: StartDeploymentRequest
    now: float
    rng: Random
    operation: Operation | None = None
    deployment: Deployment = field(default_factory=Deployment)
    specs: dict[str, api.ServiceSpec] = field(default_factory=dict)
    differences: list[str] = field(default_factory=list)
    builds: dict[str, list[api.Task]] = field(default_factory=dict)
    has_phases: bool = False

    def enqueue(self, origin: api.Service.Origin) -> Deployment:
        """Store the deployment as its stack's waiting one."""
        self._describe(origin)
        self._delete_old()
        return requests.enqueue(self.tx, self.deployment, self.request.revision, self.now, self.rng)

    def _describe(self, origin: api.Service.Origin) -> None:
        request = self.request
        self.deployment = Deployment(
            id=request.id,
            sequence=max((item.sequence for item in self.tx.deployments.find()), default=0) + 1,
            action=request.action,
            subject=request.subject,
            origin=api.Service.Origin(
                author=origin.author,
                client=request.id,
                deploys_stack=True,
                limited=origin.limited,
                grant_ids=origin.grant_ids,
                batch=origin.batch,
            ),
            since=times.timestamp(self.now),
            timeout_seconds=request.timeout_seconds,
            detached=request.detached,
            commit=commits.bounded(request.commit) if request.HasField("commit") else None,
            session=request.session[:_MAX_SESSION_CHARS],
        )

    def begin(self, origin: api.Service.Origin) -> None:
        """Store the deployment with its first changes. Raise Blocked if it has to wait."""
        self._describe(origin)
        tx, request, deployment = self.tx, self.request, self.deployment
        if tx.deployments.get(request.id):
            tx.deployments.delete(request.id)  # its place in the queue
        if isinstance(self.operation, AwaitChangesRequest):
            service_changes.plan(tx, self.operation, deployment, self.now)
        elif isinstance(self.operation, StartRemovalRequest):
            self._plan_removal(self.operation)
        elif self.operation and request.action == Deployment.SERVICE_CHANGE:
            self._plan_program_change(self.operation)
        elif kind := rotation_checks.KINDS.get(request.action):
            self._plan_rotation(kind)
        elif request.action in deployments.OPERATIONS:
            whole_stack = StartOperationRequest(action=request.action, stacks=[request.subject])
            self._plan_operation(self.operation or whole_stack)
        else:
            (self._plan_deploy if request.action == Deployment.DEPLOY else self._roll_back)()
        if self.has_phases or self.builds:
            self._check_changes()
            changes.stage(tx, deployment, self.specs, self.builds, now=self.now, rng=self.rng)
        # A repeated removal first waits for the services that are still stopping.
        elif request.action != Deployment.REMOVAL or all(
            item.pending for item in deployment.members
        ):
            changes.apply_pending(tx, deployment, self.specs, self.now, self.rng)
        if request.directory and request.action == Deployment.DEPLOY:
            self._record_source()
        tx.deployments.create(deployment)
        self._delete_old()

    def _check_changes(self) -> None:
        """Raise the error of a change that would be refused, before any is made."""
        trial, specs = copy.deepcopy(self.deployment), copy.deepcopy(self.specs)
        with self.tx.trial():
            while any(member.pending for member in trial.members):
                changes.apply_pending(self.tx, trial, specs, self.now, self.rng)

    def _plan_removal(self, request: StartRemovalRequest) -> None:
        tx, author = self.tx, self.deployment.origin.author or "another client"
        removals.plan(tx, request, self.deployment)
        for service in filter(
            None, (tx.services.get(m.service_id) for m in self.deployment.members)
        ):
            is_migration = exclusive.is_awaited(tx, service) or not services.is_job(service)
            if is_migration and changes.is_running_migration(tx, service):
                raise Blocked(StartDeploymentResponse(migration=name_of(service)))
        for stack in request.stacks:
            requests.replace_waiting(tx, stack, f"a removal by {author}", self.now)

    def _plan_operation(self, operation: StartOperationRequest) -> None:
        if operation.action != Deployment.RESTART:
            self._lock(map(deployments.stack_lock, operations.whole_stacks(self.tx, operation)))
        operations.plan(self.tx, operation, self.deployment)
        if operation.started_by:
            operation.spec.annotations.labels[labels.STARTED_BY] = operation.started_by
            env_formats.select_for_new_secrets(self.tx, operation.spec)
        if operation.HasField("spec"):
            self.specs[operation.spec.annotations.name] = operation.spec

    def _plan_program_change(self, operation: StartOperationRequest) -> None:
        self.differences = program_changes.plan(self.tx, operation, self.deployment, self.now)
        if self.deployment.action == Deployment.SERVICE_CHANGE:
            self.specs[self.deployment.subject] = operation.spec

    def _record_source(self) -> None:
        request, history = self.request, stack_history.read(self.tx, self.request.subject)
        has_choices = request.HasField("file_choices")
        has_commit = sources.begin(self.tx, history, self.deployment, self.specs)
        if has_commit or has_choices or history.directory != request.directory:
            earlier = history.earlier_directories
            if history.directory not in ("", request.directory, *earlier):
                earlier.append(history.directory)
                del earlier[1:-_RECENT_DIRECTORIES]
            history.directory = request.directory[:_MAX_PATH_CHARS]
            if has_choices:
                history.file_choices.CopyFrom(request.file_choices)
            recording.store_stack(self.tx, history)

    def _lock(self, locks: Iterable[str]) -> None:
        self.deployment.locks[:] = sorted(set(locks))
        for other in filter(deployments.is_active, history_of(self.tx)):
            if set(_locks(other)).intersection(self.deployment.locks):
                raise Blocked(StartDeploymentResponse(other=other))

    def _running_migrations(self) -> set[str]:
        stacks = deployments.stacks(self.deployment)
        return {name for stack in stacks for name in changes.running_migrations(self.tx, stack)}

    def _protect(self, migrations: set[str]) -> None:
        for member in self.deployment.members:
            if member.change and member.name in migrations:
                raise Blocked(StartDeploymentResponse(migration=member.name))

    def _add(self, service: api.Service, change: Deployment.Change.ValueType) -> None:
        member = self.deployment.members.add(change=change, pending=bool(change))
        changes.observe(self.tx, member, service)

    def _plan_deploy(self) -> None:
        tx, request, deployment = self.tx, self.request, self.deployment
        self._lock([deployments.stack_lock(request.subject)])
        earlier = history_of(tx, deployment.locks[0])
        self._check_prepared(earlier)
        self.specs = {spec.annotations.name: spec for spec in request.specs}
        stacks = set(map(stack_history.stack_of, request.specs))
        if len(self.specs) < len(request.specs) or stacks - {request.subject}:
            raise InvalidArgumentError("each service needs a unique name and the stack's label")
        service_writes.restore_defaults(tx, *request.specs)
        for spec in request.specs:
            domains.mark(spec)
            replica_data.mark(spec)
        domain_checks.check(tx, request.specs, deployment.origin)  # before the first batch
        existing = changes.by_name(tx, request.subject)
        stack_tasks = (
            task for item in existing.values() for task in tx.tasks.find(by.service(item.id))
        )
        self.specs, notes = manual_changes.merge(self.specs, existing, stack_tasks)
        deployment.warnings.extend(notes)
        self._select_env_formats(existing)
        self._check_data(list(existing.values()))
        working = self._last_working(existing) if existing else None
        if any(supervisor_programs.identify(item.spec.annotations) for item in existing.values()):
            # `supervisorctl update` changes programs one by one. If one has failed, this
            # deployment must still not undo the changes to the others.
            self._take_checkpoint(stack_history.read(tx, request.subject).revisions[-1], existing)
        elif working is not None:
            self._take_checkpoint(working, existing)
        if existing:
            outcomes.mark_attempt(tx, request.subject, failed=False)
        for name in sorted(existing.keys() & set(request.inactive)):
            self._report_inactive(existing[name])
        obsolete = existing.keys() - self.specs.keys() - set(request.inactive)
        pruned = sorted(obsolete) if request.prune else []
        for name in pruned:
            self._add(existing[name], Deployment.REMOVE)
        for spec in request.specs:
            name, declared = spec.annotations.name, manual_changes.scale_of(spec)
            if name in existing:
                self._plan_update(existing[name])
                member = deployment.members[-1]
                member.declared.CopyFrom(declared)
                member.pending |= changes.lacks_scale(member, existing[name])
            else:
                deployment.members.add(
                    name=name, change=Deployment.CREATE, pending=True, declared=declared
                )
        has_failed = bool(earlier) and earlier[-1].state in (
            Deployment.FAILED,
            Deployment.CANCELLED,
        )
        excuses.limit(
            tx, deployment.members, working or StackRevision(), follows_failure=has_failed
        )
        deployment.rollback_on_failure = request.rollback_on_failure
        self._protect(self._running_migrations())
        members = {member.name: member for member in deployment.members}
        self.has_phases = phases.assign(phases.Change(tx, members, self.specs, existing))
        changed = (members[name] for name in self.specs if members[name].change)
        self.builds = build_tasks.plan(tx, changed, self.specs, existing)
        for name in pruned:
            self.specs[name] = pruning.retired_spec(tx, existing[name], request.specs)

    def _report_inactive(self, service: api.Service) -> None:
        references = (item for spec in self.specs.values() for item in spec.task.container.secrets)
        deployed = list(filter(None, (self.tx.secrets.get(item.secret_id) for item in references)))
        for used in service.spec.task.container.secrets:
            if later := payload_versions.successor(used.secret_name, deployed):
                self.deployment.warnings.append(
                    f"{name_of(service)} keeps secret {used.secret_name} instead of"
                    f" {later.spec.annotations.name}, because its profile is inactive:"
                    " set COMPOSE_PROFILES"
                )

    def _check_prepared(self, earlier: Sequence[Deployment]) -> None:
        """Have the client prepare its specs again if a deployment or removal has outdated them."""
        tx, request = self.tx, self.request
        if earlier and earlier[-1].sequence != request.after:
            raise Blocked(StartDeploymentResponse(other=earlier[-1]))
        for other in tx.deployments.find():
            if request.subject in other.removed_stacks and not all(
                unfinished_updates.has_references(tx, spec.task) for spec in request.specs
            ):
                raise Blocked(StartDeploymentResponse(other=other))

    def _select_env_formats(self, existing: dict[str, api.Service]) -> None:
        for name, spec in self.specs.items():
            warnings = env_formats.select_for_deployment(
                self.tx, spec, existing.get(name), self.deployment.created_id
            )
            self.deployment.warnings.extend(warnings)

    def _check_data(self, existing: list[api.Service]) -> None:
        inactive = (item.spec for item in existing if name_of(item) in self.request.inactive)
        specs, origin = [*inactive, *self.specs.values()], self.deployment.origin
        data = DataChanges(self.tx, specs, existing, origin, is_pruned=self.request.prune)
        data.check(allows_empty=self.request.empty_data)
        data.report(self.deployment)

    def _plan_update(self, service: api.Service) -> None:
        name, spec = service.spec.annotations.name, api.ServiceSpec()
        spec.CopyFrom(self.specs[name])
        # The service may have been restarted since the client read it.
        spec.task.force_update = max(spec.task.force_update, service.spec.task.force_update)
        builds.carry_over(spec, service.spec)
        change = Deployment.NONE if spec == service.spec else Deployment.UPDATE
        if change:
            canaries.only_scales(service, spec)  # fail before any service is updated
            self.deployment.warnings.extend(service_history.undone_updates(self.tx, service, spec))
        elif canaries.is_active(service):
            self.deployment.warnings.append(
                f"only the canary of {name} has this spec: run `swarmctl service promote {name}`"
            )
        if runs.has_schedule(service) and labels.CRON not in spec.annotations.labels:
            self._report_lost_schedule(service)
        if self._needs_retry(service) and not (
            change
            and (
                services.is_job(service)
                or unfinished_updates.replaces_tasks(self.tx, service, spec)
            )
        ):
            spec, change = switching.forced(spec), change or Deployment.RETRY
        elif not (change or canaries.is_active(service)) and manual_starts.find_failed(
            self.tx, service
        ):
            change = Deployment.RETRY
        self.specs[name] = spec
        self._add(service, change)
        if change in excuses.UNCHANGED or not unfinished_updates.replaces_tasks(
            self.tx, service, spec
        ):
            down = excuses.find_down(self.tx, service, self.now, self.now)
            self.deployment.members[-1].down[:] = down

    def _needs_retry(self, service: api.Service) -> bool:
        """Return whether the service has to start again. Only a job that is needed does."""
        if self._is_needed_again(service):
            return True
        if not changes.needs_retry(self.tx, service, self.now):
            return False
        if not services.is_job(service) or runs.follows_docker(service):
            return True
        run = runs.last(service) or runs.Run()
        has_failed_deployment = run.cause == run.DEPLOYMENT and run.outcome != run.INTERRUPTED
        return has_failed_deployment or self._is_awaited(service)

    def _is_awaited(self, service: api.Service) -> bool:
        dependents = (api.Service(spec=spec) for spec in self.specs.values())
        return name_of(service) in dependencies.awaited(dependents)

    def _is_needed_again(self, service: api.Service) -> bool:
        spec = self.specs[name_of(service)]
        return changes.is_needed_again(self.tx, service, spec) and self._is_awaited(service)

    def _report_lost_schedule(self, service: api.Service) -> None:
        name = service.spec.annotations.name
        if not self._is_needed_again(service):
            self.deployment.warnings.append(
                f"{name} no longer has a schedule, and runs only with `swarmd restart {name}`; to"
                " suspend a schedule, keep it and set `schedule_paused: true`"
            )

    def _last_working(self, existing: dict[str, api.Service]) -> StackRevision | None:
        history = confirm_current(self.tx, self.request.subject, self.now)
        changed = (existing[name] for name in self._changed_names(existing))
        return stack_targets.after_failure(history, changed)

    def _take_checkpoint(self, target: StackRevision, existing: dict[str, api.Service]) -> None:
        checkpoint = self.deployment.checkpoint
        if problem := restore.find_stack_problem(self.tx, target, {}):
            if self.request.rollback_on_failure:
                self.deployment.warnings.append(
                    f"revision {target.number} cannot be restored after a failure: {problem}"
                )
            return
        checkpoint.revision = target.number
        stopped = {
            name
            for name, item in existing.items()
            if stopping.is_stopped(item.spec) and not item.deployed_scale.held
        }
        if stopped and all(services.is_job(existing[name]) for name in existing.keys() - stopped):
            # A restored job may run again, so it has to wait for `stack start` too.
            stopped.update(self._changed_names(existing))
        checkpoint.stopped[:] = sorted(stopped)
        for name, service in existing.items():
            if services.is_replicated(service):
                checkpoint.replicas[name] = stopping.started(service.spec).replicated.replicas

    def _changed_names(self, existing: dict[str, api.Service]) -> list[str]:
        return [name for name, item in existing.items() if self.specs.get(name) != item.spec]

    def _roll_back(self) -> None:
        tx, request, deployment = self.tx, self.request, self.deployment
        if request.session and not (request.queued or request.revision):
            requests.check_script(tx, deployment, self.now)
        self._lock([deployments.stack_lock(request.subject)])
        migrations, existing = self._running_migrations(), changes.by_name(tx, request.subject)
        history = restore.read_stack(tx, request.subject, self.now)
        has_canary = any(map(canaries.is_active, existing.values()))
        if not (has_canary or stack_history.has_failed(history.revisions[-1])):
            self._take_checkpoint(history.revisions[-1], existing)
        rollback = Rollback(tx, deployment, self.now, self.rng)
        self.specs = rollback.plan(history, request.revision, history_of(tx, deployment.locks[0]))
        self._protect(migrations)

    def _plan_rotation(self, kind: str) -> None:
        tx, deployment = self.tx, self.deployment
        table: Any = getattr(tx, f"{kind}s")
        stored = table.find()
        versions = [
            item for item in stored if payload_versions.base_name(item) == deployment.subject
        ]
        if not versions:
            raise NotFoundError(kind, deployment.subject)
        latest = max(versions, key=payload_versions.version_number)
        taken = (item.spec.annotations.name for item in stored)
        created = type(latest)(
            id=ids.new_id(self.rng), spec=payload_versions.next_version(latest.spec, latest, taken)
        )
        created.spec.data = self.request.data
        names.check_file_name(created.spec.annotations)
        payloads.check_size(kind, created.spec.data)
        deployment.created_id, deployment.created_name = created.id, created.spec.annotations.name
        users, version_ids = {}, [item.id for item in versions]
        for service in tx.services.find():
            spec = api.ServiceSpec()
            spec.CopyFrom(service.spec)
            if payload_versions.update_references(spec, kind, version_ids, created):
                canaries.only_scales(service, spec)  # fail before any service is updated
                users[spec.annotations.name], self.specs[spec.annotations.name] = service, spec
        self._lock([f"{kind} {deployment.subject}", *map(_lock_of, users.values())])
        for stack in deployments.stacks(deployment):
            confirm_current(tx, stack, self.now)
        running = rotation_checks.running_stacks(tx, kind, version_ids)
        for stack in sorted(running.union(deployments.stacks(deployment))):
            history = stack_history.read_with_failures(tx, stack, self.now)
            rotation_checks.check_release(tx, history, deployment, version_ids)
        rotation_checks.check_migrations(tx, users, deployment, self.now)
        graph = {name: dependencies.read(service.spec) for name, service in users.items()}
        for name in dependencies.in_order(graph):
            self._add(users[name], Deployment.UPDATE)
        self._protect(self._running_migrations())
        if kind == "secret":
            deployment.is_certificate = bool(tx.services.find(by.certificate(deployment.subject)))
            self._retire(latest, created)
        table.create(created)
        self._select_env_formats(users)

    def _retire(self, latest: api.Secret, created: api.Secret) -> None:
        digest = hashlib.sha256(created.spec.data).digest()
        if secret_rotation.compare(self.tx, latest, digest).superseded:
            self.deployment.warnings.append(
                f"secret {self.deployment.subject} returns to the value of a superseded version"
            )
        secret_rotation.retire(self.tx, latest)

    def _delete_old(self) -> None:
        finished = [item for item in history_of(self.tx) if not deployments.is_active(item)]
        same = [item for item in finished if item.subject == self.deployment.subject]
        old = [
            item
            for item in self.tx.deployments.find()
            if not (item.locks or deployments.is_active(item)) and self._has_expired(item)
        ]
        if self.deployment.locks:
            old += (*same[: 1 - _RETAINED_PER_SUBJECT], *finished[: 1 - _RETAINED])
        for deployment_id in dict.fromkeys(item.id for item in old):
            self.tx.deployments.delete(deployment_id)

    def _has_expired(self, unlisted: Deployment) -> bool:
        age = abs(self.now - times.seconds(unlisted.since))
        if unlisted.state == Deployment.WAITING:
            return age > _WAITING_SECONDS
        return age > _UNLISTED_SECONDS or unlisted.sequence < self.deployment.sequence - _RETAINED


def _lock_of(service: api.Service) -> str:
    stack = stack_history.stack_of(service.spec)
    return deployments.stack_lock(stack) if stack else f"service {service.spec.annotations.name}"
