"""The order of a deployment: check, build, migrate, switch, remove.

    check    `Plan` tries every change in a transaction that it discards.
    build    `build_tasks` prepare the new releases beside the running programs.
    migrate  The first rows of PHASES change the migrations, and what they need.
    switch   The other rows change the rest.
    remove   `pruning.delete_pruned` deletes the pruned services after a success.

A service keeps its spec until its step, so a crash, a reboot or a schedule starts the old release.
Within a step, the orchestrators apply `depends_on`.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import images, services, tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.replicas import traits
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.history import migrations
from workers.manager.deployments import excuses, pruning


@dataclass(frozen=True)
class Change:
    """The members of a deployment, the specs of its files and the stack's services, by name."""

    tx: ReadTx
    members: Mapping[str, Deployment.Member]
    specs: Mapping[str, api.ServiceSpec]
    existing: Mapping[str, api.Service]

    @cached_property
    def needs(self) -> dict[str, set[str]]:
        """The direct and indirect dependencies of each service."""
        graph = {
            name: dependencies.read(spec).keys() & self.specs.keys()
            for name, spec in self.specs.items()
        }
        return {name: dependencies.reachable(graph, name) for name in graph}

    @cached_property
    def migrations(self) -> set[str]:
        """The migrations that have to complete. One that had failed before may be irrelevant."""
        changed = [
            name for name in self.specs if self.members[name].change not in excuses.UNCHANGED
        ]
        return {
            name
            for name, member in self.members.items()
            if member.is_migration
            and (member.change or migrations.is_outstanding(self.tx, self.existing[name]))
            and (not member.down or any(self.follows(other, [name]) for other in changed))
        }

    @cached_property
    def pruned(self) -> dict[str, api.Service]:
        return {name: self.existing[name] for name in self.members.keys() - self.specs.keys()}

    def follows(self, name: str, migration_names: Collection[str]) -> bool:
        """Return whether a service depends on one of the migrations, or has the same code."""
        code = None if self.members[name].is_migration else _code(self.specs[name])
        return any(
            other in self.needs[name]
            or (code and code == _code(self.specs[other]) and name not in self.needs[other])
            for other in migration_names
        )

    def with_needs(self, names: Iterable[str]) -> set[str]:
        return {item for name in names for item in (name, *self.needs[name])}


def _code(spec: api.ServiceSpec) -> str:
    if artifact := options.of_service(spec).artifact:
        return artifact.digest
    return "" if images.is_host(spec.task.container.image) else spec.task.container.image


def _obstacles(change: Change) -> Iterator[set[str]]:
    of_migrations = dependencies.awaited(change.existing.values()) & change.existing.keys()
    wanted: set[object] = set()
    for name in change.with_needs(change.migrations):
        # What a service or an earlier migration already had is known to be shareable.
        holders = {name, *(of_migrations if change.members[name].is_migration else ())}
        held = (
            pruning.claims(change.existing[key].spec) for key in holders & change.existing.keys()
        )
        wanted |= pruning.claims(change.specs[name]).difference(*held)
    yield {
        name
        for name, service in change.pruned.items()
        if not (services.is_job(service) or wanted.isdisjoint(pruning.claims(service.spec)))
    }


def _migration_rounds(change: Change) -> Iterator[set[str]]:
    remaining = set(change.migrations)
    while remaining:
        current = {
            name
            for name in remaining
            if not any(change.follows(key, remaining - {name}) for key in change.with_needs([name]))
        } or remaining
        remaining = remaining - current
        needed = change.with_needs(change.migrations - remaining)
        idle = {name for name in _idle(change, current) if not change.follows(name, remaining)}
        yield needed | {name for name in idle if change.needs[name] <= idle | needed}


def _idle(change: Change, current: set[str]) -> Iterator[str]:
    """Yield the services whose change affects no program, and runs no code before its migration.

    A migration may need one without `depends_on`: to connect to it, or for its data or its node.
    """
    claims = {name: pruning.claims(item.spec) for name, item in change.existing.items()}
    taken = set[object]().union(*claims.values())
    for name, spec in change.specs.items():
        new, old = api.Service(spec=spec), change.existing.get(name)
        if services.is_job(new) or taken & (pruning.claims(spec) - claims.get(name, set())):
            continue
        if old is None:
            is_idle, unawaited = not change.pruned, current - dependencies.awaited([new])
        else:
            own = change.tx.tasks.find(by.service(old.id))
            is_idle, unawaited = not any(map(tasks.is_running, own)), current
        if is_idle and not (change.members[name].is_migration or change.follows(name, unawaited)):
            yield name


def _pruned_services(change: Change) -> Iterator[set[str]]:
    specs = {name: item.spec for name, item in change.pruned.items() if not services.is_job(item)}
    # A worker can take minutes to stop, and a renamed site must not be down for that long.
    yield {name for name, spec in specs.items() if not traits.serves_clients(traits.task_of(spec))}
    yield set(specs)


def _added_schedules(change: Change) -> set[str]:
    if not any(map(runs.is_scheduled, change.pruned.values())):
        return set()
    added = change.specs.keys() - change.existing.keys()
    unneeded = added.difference(*change.needs.values())
    return {name for name in unneeded if labels.CRON in change.specs[name].annotations.labels}


class Phase(NamedTuple):
    """A row of the table. `steps` yields the services of each of its steps."""

    description: str
    steps: Callable[[Change], Iterable[set[str]]]


PHASES: Final = (
    Phase("Stop the pruned services whose data or addresses a migration needs", _obstacles),
    Phase("Run the migrations, together with their dependencies", _migration_rounds),
    Phase("Stop the other pruned services, and last those with clients", _pruned_services),
    Phase(
        "Update and add the other services, and pause the pruned schedules",
        lambda change: [change.members.keys() - _added_schedules(change)],
    ),
    Phase(
        "Add the schedules that may replace a pruned one",
        lambda change: [_added_schedules(change)],
    ),
)
"""A service belongs to the first step that names it. `holds` decides when the next one begins."""


def holds(member: Deployment.Member) -> bool:
    """Return whether the next step waits until this member has converged.

    It waits for builds, for migrations, and for the last tasks of pruned services and jobs.
    """
    return member.pending or member.is_migration or member.change == Deployment.REMOVE


def assign(change: Change) -> bool:
    """Give each member its step, and return whether one step has to wait for another."""
    steps = (names for phase in PHASES for names in phase.steps(change))
    for step, names in enumerate(steps, 1):
        for member in (change.members[name] for name in names):
            member.step = member.step or step
    for name in change.migrations:
        del change.members[name].down[:]  # Its failure is not excused.
        if stopping.is_stopped(change.specs[name]):
            _await_later_start(change, name)
    active = (
        item for item in change.members.values() if item.pending or item.name in change.migrations
    )
    return len({member.step for member in active}) > 1


def _await_later_start(change: Change, migration: str) -> None:
    """Leave the order to `depends_on`, because the migration runs only when its stack starts."""
    for name, spec in change.specs.items():
        is_undeclared = migration not in change.needs[name] and change.follows(name, [migration])
        if is_undeclared and change.members[name].change:
            wanted = dependencies.read(spec) | {migration: dependencies.Condition.COMPLETED}
            spec.annotations.labels[labels.DEPENDS_ON] = dependencies.to_label(wanted)
