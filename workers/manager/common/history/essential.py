"""Select the specs whose artifacts and images are kept even if a disk is short of space."""

from collections.abc import Iterator

from swarmd import api
from swarmd.api.protos.revisions_pb2 import StackHistory, StackRevision
from swarmd.rules.releases import revisions
from swarmd.store import ReadTx
from workers.manager.common.history import records, stack_history


def essential_specs(tx: ReadTx) -> Iterator[api.ServiceSpec]:
    """Yield current specs, the last working ones, their predecessors, and rollbacks' defaults."""
    for service in tx.services.find():
        yield from _of_service(tx, service)
    for stack in tx.stack_histories.find():
        yield from _of_stack(tx, stack)
    yield from (staged.spec for staged in tx.revisions.find() if not staged.number)


def _of_service(tx: ReadTx, service: api.Service) -> Iterator[api.ServiceSpec]:
    yield service.spec
    if service.HasField("previous_spec"):
        yield service.previous_spec
    history = stack_history.read_service(tx, service)
    earlier = [item for item in history[:-1] if not item.failed]
    yield from (item.spec for item in earlier[-1:])
    recorded = [item for item in history if records.is_recorded(tx, item)]
    yield from (item.spec for item in recorded)
    # A scheduled job is recorded only after a run, which may be many deployments ago.
    proven = {item.number for item in recorded} | _deployed_successfully(tx, service)
    for working in ([item for item in history if item.number in proven] or earlier)[-1:]:
        yield working.spec
        older = (item.spec for item in reversed(earlier) if item.number < working.number)
        # A rollback repeats a spec, which is not its own predecessor.
        yield next(
            (spec for spec in older if not revisions.is_same(spec, working.spec)), working.spec
        )


def _deployed_successfully(tx: ReadTx, service: api.Service) -> set[int]:
    stack = tx.stack_histories.get(stack_history.history_id(stack_history.stack_of(service.spec)))
    name = service.spec.annotations.name
    members = (item.members.get(name) for item in _succeeded(stack or StackHistory()))
    return {member.revision for member in members if member and member.service_id == service.id}


def _succeeded(stack: StackHistory) -> list[StackRevision]:
    return [item for item in stack.revisions if item.outcome == StackRevision.SUCCEEDED]


def _of_stack(tx: ReadTx, stack: StackHistory) -> Iterator[api.ServiceSpec]:
    """Cover removed services, and those that have changed several times since."""
    history = stack.revisions
    targets = (
        stack_history.last_working(history[:-1]),
        stack_history.before_last_deployment(history),
    )
    releases = revisions.last_releases(map(stack_history.release_of, _succeeded(stack)), 2)
    for revision in filter(
        None, (*(item for item in history if item.number in releases), *targets)
    ):
        for name in revision.members:
            if found := stack_history.find_member(tx, revision, name):
                yield found.spec
