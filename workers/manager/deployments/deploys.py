"""Plan the deployment of a stack's files."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import (
    Deployment,
    StartDeploymentRequest,
    StartDeploymentResponse,
)
from swarmd.api.protos.revisions_pb2 import StackRevision
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, manual_changes, switching
from swarmd.rules.networking import domains
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import canaries, deployments, payload_versions
from swarmd.rules.runtime import replica_data
from swarmd.store import WriteTx, by
from workers.manager.common.history import (
    builds,
    recording,
    service_history,
    sources,
    stack_history,
)
from workers.manager.common.placement import unfinished_updates
from workers.manager.common.placement.data_changes import DataChanges
from workers.manager.control import domain_checks, env_formats, service_writes, stack_targets
from workers.manager.deployments import (
    build_tasks,
    changes,
    checkpoints,
    excuses,
    locks,
    outcomes,
    phases,
    pruning,
    retries,
)
from workers.manager.orchestrators import manual_starts

_RECENT_DIRECTORIES: Final = 10
_MAX_PATH_CHARS: Final = 4096
_UNSUCCESSFUL: Final = (Deployment.FAILED, Deployment.CANCELLED)


@dataclass
class Deploy:
    """The first transaction of a deployment, and the specs and builds that it has to store."""

    tx: WriteTx
    request: StartDeploymentRequest
    deployment: Deployment
    now: float
    specs: dict[str, api.ServiceSpec] = field(default_factory=dict)
    builds: dict[str, list[api.Task]] = field(default_factory=dict)

    def plan(self) -> bool:
        """Add the members, and return whether their specs have to be staged."""
        tx, request, deployment = self.tx, self.request, self.deployment
        locks.acquire(tx, deployment, [deployments.stack_lock(request.subject)])
        earlier = locks.history_of(tx, deployment.locks[0])
        self._check_prepared(earlier)
        existing = changes.by_name(tx, request.subject)
        self._complete_specs(existing)
        self._check_data(list(existing.values()))
        deployment.rollback_on_failure = request.rollback_on_failure
        working = self._take_checkpoint(existing) if existing else None
        pruned = self._add_members(existing)
        has_failed = bool(earlier) and earlier[-1].state in _UNSUCCESSFUL
        excuses.limit(
            tx, deployment.members, working or StackRevision(), follows_failure=has_failed
        )
        locks.protect(deployment, changes.running_migrations(tx, request.subject))
        members = {member.name: member for member in deployment.members}
        has_steps = phases.assign(phases.Change(tx, members, self.specs, existing))
        changed = (members[name] for name in self.specs if members[name].change)
        self.builds = build_tasks.plan(tx, changed, self.specs, existing)
        for name in pruned:
            self.specs[name] = pruning.retired_spec(tx, existing[name], request.specs)
        return has_steps or bool(self.builds)

    @cached_property
    def _awaited(self) -> set[str]:
        return dependencies.awaited(api.Service(spec=spec) for spec in self.request.specs)

    def _complete_specs(self, existing: dict[str, api.Service]) -> None:
        tx, request, deployment = self.tx, self.request, self.deployment
        specs = {spec.annotations.name: spec for spec in request.specs}
        stacks = set(map(stack_history.stack_of, request.specs))
        if len(specs) < len(request.specs) or stacks - {request.subject}:
            raise InvalidArgumentError("each service needs a unique name and the stack's label")
        service_writes.restore_defaults(tx, *request.specs)
        for spec in request.specs:
            domains.mark(spec)
            replica_data.mark(spec)
        domain_checks.check(tx, request.specs, deployment.origin)  # before the first batch
        stack_tasks = (
            task for item in existing.values() for task in tx.tasks.find(by.service(item.id))
        )
        self.specs, notes = manual_changes.merge(specs, existing, stack_tasks)
        deployment.warnings.extend(notes)
        for name, spec in self.specs.items():
            deployment.warnings.extend(
                env_formats.select_for_deployment(tx, spec, existing.get(name))
            )

    def _take_checkpoint(self, existing: dict[str, api.Service]) -> StackRevision | None:
        """Set the checkpoint, and return the last revision that has worked."""
        tx, stack = self.tx, self.request.subject
        changed = {
            name: item for name, item in existing.items() if self.specs.get(name) != item.spec
        }
        history = checkpoints.confirm_current(tx, stack, self.now)
        target = working = stack_targets.after_failure(history, changed.values())
        if any(supervisor_programs.identify(item.spec.annotations) for item in existing.values()):
            # `supervisorctl update` changes programs one by one. If one has failed, this
            # deployment must still not undo the changes to the others.
            target = history.revisions[-1]
        if target is not None:
            checkpoints.take(tx, self.deployment, target, existing, changed)
        outcomes.mark_attempt(tx, stack, failed=False)
        return working

    def _add_members(self, existing: dict[str, api.Service]) -> list[str]:
        """Add a member for each service, and return the names of the pruned ones."""
        request, deployment, pruned = self.request, self.deployment, []
        for name in sorted(existing.keys() - self.specs.keys()):
            if name in request.inactive:
                self._report_inactive(existing[name])
            elif request.prune:
                changes.add_member(self.tx, deployment, existing[name], Deployment.REMOVE)
                pruned.append(name)
        for spec in request.specs:
            name = spec.annotations.name
            if service := existing.get(name):
                member = self._plan_update(service)
            else:
                member = deployment.members.add(name=name, change=Deployment.CREATE, pending=True)
            member.is_migration = name in self._awaited
            member.declared.CopyFrom(manual_changes.scale_of(spec))
            member.pending |= service is not None and changes.lacks_scale(member, service)
        return pruned

    def _plan_update(self, service: api.Service) -> Deployment.Member:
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
        is_awaited = name in self._awaited
        is_needed = is_awaited and retries.is_needed_again(self.tx, service, spec)
        if runs.has_schedule(service) and not (labels.CRON in spec.annotations.labels or is_needed):
            self.deployment.warnings.append(
                f"{name} no longer has a schedule, and runs only with `swarmd restart {name}`; to"
                " suspend a schedule, keep it and set `schedule_paused: true`"
            )
        is_retry = is_needed or retries.is_needed_in_deployment(
            self.tx, service, self.now, is_awaited=is_awaited
        )
        if is_retry and not (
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
        member = changes.add_member(self.tx, self.deployment, service, change)
        if change in excuses.UNCHANGED or not unfinished_updates.replaces_tasks(
            self.tx, service, spec
        ):
            member.down[:] = excuses.find_down(self.tx, service, self.now, self.now)
        return member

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
            raise locks.Blocked(StartDeploymentResponse(other=earlier[-1]))
        for other in tx.deployments.find():
            if request.subject in other.removed_stacks and not all(
                unfinished_updates.has_references(tx, spec.task) for spec in request.specs
            ):
                raise locks.Blocked(StartDeploymentResponse(other=other))

    def _check_data(self, existing: list[api.Service]) -> None:
        inactive = (item.spec for item in existing if name_of(item) in self.request.inactive)
        specs, origin = [*inactive, *self.specs.values()], self.deployment.origin
        data = DataChanges(self.tx, specs, existing, origin, is_pruned=self.request.prune)
        data.check(allows_empty=self.request.empty_data)
        data.report(self.deployment)

    def record_source(self) -> None:
        """Record the directory, the chosen files and the commit. Call this after the first step."""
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
