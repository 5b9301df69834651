"""Start, scale and promote canary updates."""

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules.display.words import counted
from swarmd.rules.lifecycle.moves import slot_of, source_id
from swarmd.rules.releases import canaries, canary_health, revisions
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.facts import facts_of
from workers.manager.common.placement.dirty import is_dirty

_State = api.UpdateStatus.UpdateState


def scale(service: api.Service, spec: api.ServiceSpec) -> None:
    """Change the replica count of both specs, so that a rollback does not undo the change."""
    service.spec.CopyFrom(revisions.with_scale_of(service.spec, spec))
    service.previous_spec.CopyFrom(revisions.with_scale_of(service.previous_spec, spec))


def start(tx: WriteTx, service: api.Service, old: api.Service, count: int, now: float) -> None:
    """Limit the update from `old` to `service` to `count` replicas."""
    if canaries.is_active(old):  # the other replicas still have the spec from before that canary
        service.previous_spec.CopyFrom(revisions.with_scale_of(old.previous_spec, service.spec))
        service.previous_spec_version.CopyFrom(old.previous_spec_version)
    _check_specs(service)
    current = [task for task in tx.tasks.find(by.service(service.id)) if tasks.is_wanted(task)]
    name, before = service.spec.annotations.name, canaries.as_before(service)
    earlier = [
        task for task in current if canaries.is_active(old) and not canaries.excludes(old, task)
    ]
    others = [task for task in current if task not in earlier]
    # The two tasks of a move count as one, because the mover stops the old one.
    sources = set(map(source_id, others))
    slots = [slot_of(task) for task in others if task.id not in sources]
    if len(set(slots)) < len(slots) or any(
        is_dirty(before, task, tx.nodes.get(task.node_id)) for task in others
    ):
        raise FailedPreconditionError(
            f"the last update of service {name} has not reached all replicas: wait for it, or run"
            f" `swarmctl service rollback {name}`"
        )
    service.canary.Clear()
    _choose_replicas(service, current, earlier, count)
    service.canary.spec_version.CopyFrom(service.spec_version)
    service.canary.status.state = _State.UPDATING
    service.canary.status.started_at.CopyFrom(times.timestamp(now))
    canaries.publish_status(service)


def _check_specs(service: api.Service) -> None:
    new, old = service.spec, service.previous_spec
    if services.is_job(service):
        raise InvalidArgumentError("a job cannot have a canary update, because each run is new")
    if not service.HasField("previous_spec"):
        raise InvalidArgumentError("the spec is too large to keep two versions for a canary update")
    shared = {
        "published ports": new.endpoint != old.endpoint,
        "networks": list(new.task.networks) != list(old.task.networks),
        "placement": new.task.placement != old.task.placement,
        "replica count": new.replicated.replicas != old.replicated.replicas,
    }
    if changed := " and ".join(setting for setting, differs in shared.items() if differs):
        raise InvalidArgumentError(
            f"a canary update cannot change the {changed} of a service, which all replicas share:"
            " change that in a separate update"
        )
    if new.task == old.task:
        raise InvalidArgumentError(
            "this update replaces no tasks, so it cannot be tested on a canary: omit --canary"
        )


def _choose_replicas(
    service: api.Service, current: list[api.Task], earlier: list[api.Task], count: int
) -> None:
    """Choose the replicas of an earlier canary, then running ones with the lowest slots."""
    others = sorted(current, key=lambda task: (not tasks.is_running(task), task.slot, task.node_id))
    per_node = services.is_global(service)
    replicas: dict[tuple[int, str], None] = {}
    for task in earlier:
        replicas[task.slot, task.node_id if per_node else ""] = None
    minimum = max(1, len(replicas))
    for task in others:
        replicas[task.slot, task.node_id if per_node else ""] = None
    name = service.spec.annotations.name
    if count >= len(replicas):
        raise InvalidArgumentError(
            f"invalid canary count {count}: service {name} has"
            f" {counted(len(replicas), 'replica')}, and at least one must keep the current version"
        )
    if count < minimum:
        raise InvalidArgumentError(f"invalid canary count {count}: must be at least {minimum}")
    for slot, node_id in list(replicas)[:count]:
        if per_node:
            service.canary.node_ids.append(node_id)
        else:
            service.canary.slots.append(slot)


def promote(tx: ReadTx, service: api.Service, now: float, *, force: bool) -> None:
    """Turn the service's canary update into an ordinary rolling update."""
    name = service.spec.annotations.name
    if not canaries.is_active(service):
        raise FailedPreconditionError(
            f"service {name} has no canary update: start one with `service update --canary N`"
        )
    facts = facts_of(tx, service, now)
    problem = canary_health.find_problem(service, facts.tasks, now, facts=facts)
    if not force and (problem or not canaries.is_ready(service)):
        status = canary_health.describe(service, facts.tasks, now, facts=facts)
        raise FailedPreconditionError(
            f"service {name} is not ready for promotion ({status}):"
            " use --force to promote it anyway"
        )
    service.ClearField("canary")
    service.update_status.state = _State.UPDATING
    service.update_status.message = "update in progress"
    service.update_status.started_at.CopyFrom(times.timestamp(now))
