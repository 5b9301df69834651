"""The Programs gRPC service."""

import asyncio
import os
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos import programs_pb2 as messages
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.programs_pb2_grpc import ProgramsServicer
from swarmd.api.protos.states_pb2 import ListStatesRequest, ServiceState
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, UnknownNameError
from swarmd.rpc.sockets import user_name
from swarmd.rules.display.next_run import find_next_run
from swarmd.rules.lifecycle import stopping
from swarmd.rules.program_names import Match, Names
from swarmd.rules.replicas.messages import is_tied, program, select
from swarmd.rules.replicas.state import Replica
from swarmd.rules.replicas.summary import Summary
from swarmd.store import Store, by
from swarmd.system import time_zone
from swarmd.system.service_managers.endpoint_variables import is_endpoint
from workers.manager.control.access.permissions import Permissions, stack_of
from workers.manager.relays.log_tails import SubscribeLogs
from workers.manager.relays.node_calls.server import NodeCallRelay
from workers.manager.reports.programs import details, events, hosts, started
from workers.manager.reports.states import StateCache

_MAX_NAMES: Final = 1000
_MAX_EVENTS: Final = 1000
_MAX_EXITS: Final = 3
_MAX_REPLICAS: Final = 4


class _Selection(NamedTuple):
    summary: Summary
    replica: Replica | None = None

    @property
    def tasks(self) -> Sequence[api.Task]:
        return self.replica.slot.history if self.replica else self.summary.facts.tasks


class ProgramsApi(ProgramsServicer):
    def __init__(
        self, store: Store, clock: Clock, subscribe: SubscribeLogs, relay: NodeCallRelay
    ) -> None:
        self._store = store
        self._clock = clock
        self._states = StateCache(store)
        self._nodes = details.NodeReader(subscribe, relay, clock)
        self._rows: WeakKeyDictionary[Summary, messages.Program] = WeakKeyDictionary()

    async def GetTargets(
        self, request: messages.GetTargetsRequest, context: Any
    ) -> messages.GetTargetsResponse:
        node = self._store.view().nodes.get(context.caller.node_id) or api.Node()
        targets, _ = await self._resolve(request.names, context)
        return messages.GetTargetsResponse(
            targets=targets,
            node_id=node.id,
            hostname=node.description.hostname,
            user=user_name(os.getuid()),
            time_zone=time_zone.read(),
        )

    async def GetStartedProgram(
        self, request: messages.GetStartedProgramRequest, context: Any
    ) -> messages.GetStartedProgramResponse:
        tx = self._store.view()
        if not (found := tx.services.find(by.name(request.name))):
            return messages.GetStartedProgramResponse()
        response = started.describe(tx, found[0], context.caller.node_id)
        for summary in await self._states.read(self._clock.now(), [response.service_id]):
            response.has_problem |= summary.has_problem
        return response

    async def ListPrograms(
        self, request: messages.ListProgramsRequest, context: Any
    ) -> messages.ListProgramsResponse:
        now, response = self._clock.now(), messages.ListProgramsResponse()
        if request.names:
            targets, selected = await self._resolve(request.names, context)
            response.targets.extend(targets)
        else:
            visible = [service.id for service in self._visible(context)]
            selected = list(map(_Selection, await self._states.read(now, visible)))
            hosts.add_impaired(self._store.view(), response)
        response.silent_hosts.extend(hosts.list_silent(self._store.view(), _list_tasks(selected)))
        async for selection in iter_cooperatively(selected):
            response.programs.append(self._row(selection))
            if isinstance(due := find_next_run(selection.summary.service, now), float):
                response.programs[-1].next_run_at = due
            if request.node_id:
                response.local_states.extend(_on_node(selection.summary, request.node_id))
        additions = [self._add_causes(response.programs)]
        if request.names:
            additions.append(self._add_details(response.programs, selected))
        if request.names and len(selected) == 1:
            add = self._add_first_output if request.first_output else self._add_past
            additions.append(add(response.programs[0].details, selected[0]))
        await asyncio.gather(*additions)
        return response

    async def ListEvents(
        self, request: messages.ListEventsRequest, context: Any
    ) -> messages.ListEventsResponse:
        tx, rows = self._store.view(), []
        replica = tx.tasks.get(request.task_id)
        async for service_id in iter_cooperatively(sorted(set(request.service_ids)), 1):
            if service := tx.services.get(service_id):
                rows += events.read(tx, service, replica, request.since)
        kept = events.newest(rows, min(request.limit or _MAX_EVENTS, _MAX_EVENTS))
        return messages.ListEventsResponse(
            events=await self._with_causes(kept), omitted=len(rows) - len(kept)
        )

    def _visible(self, context: Any) -> list[api.Service]:
        """Return the caller's services, so that no error can name another stack's."""
        tx, account = self._store.view(), context.caller.account
        roles = account and Permissions(account, tx.grants.find())
        return [
            service
            for service in tx.services.find()
            if not roles or roles.has(Grant.VIEWER, stack_of(service.spec.annotations))
        ]

    async def _resolve(
        self, names: Sequence[str], context: Any
    ) -> tuple[list[messages.Target], list[_Selection]]:
        if len(names) > _MAX_NAMES:
            raise InvalidArgumentError(
                f"{len(names)} names are too many: the limit is {_MAX_NAMES}"
            )
        known, targets, selected = Names(self._visible(context)), {}, []
        for match in map(known.resolve_any, dict.fromkeys(names)):
            service_ids = [
                service.id
                for service in match.services
                if not (match.is_all and is_endpoint(service.spec.task.container.env))
            ]
            target = targets[match.name, match.is_stack] = messages.Target(
                name=match.name,
                is_stack=match.is_stack,
                is_all=match.is_all,
                service_ids=service_ids,
            )
            for summary in await self._states.read(self._clock.now(), service_ids):
                if replica := _find_replica(summary, match):
                    target.task_id = replica.task.id
                selected.append(_Selection(summary, replica))
        return list(targets.values()), list(dict.fromkeys(selected))

    def _row(self, selection: _Selection) -> messages.Program:
        summary, replica = selection
        if replica:
            return program(summary, replica)
        if summary not in self._rows:
            self._rows[summary] = program(summary, limit=_MAX_REPLICAS)
        return self._rows[summary]

    async def _add_causes(self, rows: Iterable[messages.Program]) -> None:
        crashed = [row for row in rows if row.has_crashed and row.state.last_failure.has_output]
        causes = await self._nodes.causes(row.state.last_failure.task_id for row in crashed)
        for row in crashed:
            row.said = causes.get(row.state.last_failure.task_id, "")

    async def _add_details(
        self, rows: Iterable[messages.Program], selected: Sequence[_Selection]
    ) -> None:
        running = [list(filter(tasks.is_running, selection.tasks)) for selection in selected]
        usage = await self._nodes.usage([task for own in running for task in own])
        for row, selection, own in zip(rows, selected, running, strict=True):
            row.details.MergeFrom(
                details.describe(self._store.view(), selection.summary, own, usage)
            )

    async def _add_past(self, result: messages.Program.Details, selection: _Selection) -> None:
        summary, replica = selection
        rows = events.read(self._store.view(), summary.service, replica.task if replica else None)
        ended = events.newest([row for row in rows if row.is_exit], _MAX_EXITS)
        exits, output = await asyncio.gather(
            self._with_causes(ended), self._nodes.output(selection.tasks)
        )
        result.exits.extend(exits)
        result.output.extend(output)

    async def _add_first_output(
        self, result: messages.Program.Details, selection: _Selection
    ) -> None:
        result.output.extend(await self._nodes.first_output(selection.tasks))

    async def _with_causes(self, rows: Sequence[events.Row]) -> list[messages.ProgramEvent]:
        ended = {
            task.id: row.event
            for row in reversed(rows)
            if row.event.entry.what in ("crashed", "failed")
            for task in row.event.entry.tasks
        }
        for task_id, cause in (await self._nodes.causes(ended)).items():
            ended[task_id].said = cause
        return [row.event for row in rows]


def _list_tasks(selected: Iterable[_Selection]) -> Iterator[api.Task]:
    return (task for selection in selected for task in selection.tasks)


def _on_node(summary: Summary, node_id: str) -> Iterator[ServiceState]:
    """Yield the state of a service with the counts of one node, if it belongs there."""
    request = ListStatesRequest(node_id=node_id, max_replicas=services.MAX_TASKS)
    for state in select([summary], request):
        if not is_tied(summary, node_id):
            local = [item for item in summary.replicas if item.slot.node_id == node_id]
            state.running = sum(item.is_serving for item in local)
            state.desired = sum(bool(item.slot.active) or item.has_problem for item in local)
        yield state


def _find_replica(summary: Summary, match: Match) -> Replica | None:
    """Return the named replica, or None for a whole service. An only replica is its service."""
    spec, found = summary.service.spec, {}
    if not match.replica or (
        match.replica == "1" and stopping.started(spec).replicated.replicas == 1
    ):
        return None
    if stopping.is_stopped(spec):
        raise FailedPreconditionError(
            f"{summary.name} is stopped: run `swarmd start {summary.name}`"
        )
    for replica in summary.replicas:
        node = summary.facts.nodes.get(replica.task.node_id, api.Node())
        name = node.description.hostname if services.is_per_node(summary.service) else ""
        if match.replica in (name, str(replica.slot.key)):
            found[replica.slot.key] = replica
    if len(found) > 1:
        raise InvalidArgumentError(f"{match.name} is ambiguous: use the ID of the node")
    if not found:
        example = "SERVER" if services.is_per_node(summary.service) else "1"
        raise UnknownNameError(
            f"{summary.name} has no replica {match.replica}: it has {len(summary.replicas)},"
            f" with names such as {summary.name}.{example}"
        )
    return found.popitem()[1]
