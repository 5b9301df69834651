"""The history of each stack: the rows of `stack history`, and the deployments that made none."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from grpc import aio

from swarmd.api import times
from swarmd.api.protos.revisions_pb2 import (
    ListStackRevisionsRequest,
    ListStackRevisionsResponse,
    StackRevision,
)
from swarmd.api.protos.revisions_pb2_grpc import ReleasesStub
from swarmd.rpc.lists import get_status_name
from swarmd.rules.display import history
from swarmd.rules.releases.rollbacks import ROLLBACKS
from workers.web.dashboard.stacks import CALL_OPTIONS
from workers.web.dashboard.views import View

_FAILED: Final = (StackRevision.FAILED, StackRevision.INTERRUPTED)


class Histories:
    """The rows by stack name. Revisions are read again only if the stack has changed."""

    def __init__(self, channel: aio.Channel) -> None:
        self._stub: Any = ReleasesStub(channel)
        self._cache: dict[str, tuple[object, list[View]]] = {}

    async def read(
        self, services: Iterable[View], deployments: Iterable[View]
    ) -> dict[str, list[View]]:
        """Return the rows, newest first. The name "" has the deployments without a stack."""
        states, own = defaultdict(set), defaultdict(list)
        for service in services:
            states[service["stack"]].add((service["id"], service["version"], service["problem"]))
        for deployment in deployments:
            for name in deployment["stacks"]:
                own[name].append(deployment)
        previous, self._cache = self._cache, {}
        for name, members in states.items():
            key = members, {(item["id"], item["state"]) for item in own[name]}
            known_key, rows = previous.get(name, (None, []))
            if key != known_key:
                rows = list_rows(name, await self._read_revisions(name), own[name])
            self._cache[name] = key, rows
        return {name: rows for name, (_, rows) in self._cache.items()}

    async def _read_revisions(self, name: str) -> ListStackRevisionsResponse:
        response = ListStackRevisionsResponse()
        try:
            if name:
                request = ListStackRevisionsRequest(name=name)
                response = await self._stub.ListStackRevisions(request, **CALL_OPTIONS)
        except aio.AioRpcError as error:
            if get_status_name(error) != "NOT_FOUND":  # The stack has just been removed.
                raise
        return response


def list_rows(
    name: str, response: ListStackRevisionsResponse, deployments: Sequence[View]
) -> list[View]:
    """Return one row for each revision, and for each other deployment that has ended."""
    unused = {item["id"]: item for item in deployments if not item["active"]}
    rows = list(_revision_rows(name, response.revisions, response.problems, unused))
    for deployment in unused.values():
        earlier = [index for index, row in enumerate(rows) if row["at"] <= deployment["finished"]]
        row = {
            "at": deployment["finished"],
            "author": deployment["author"],
            "action": deployment["command"],
            "outcome": deployment["state"],
            "result": deployment["state"],
            "commit": deployment["commit"],
            "deployment": deployment,
        }
        rows.insert(max(earlier, default=-1) + 1, row)
    return rows[::-1]


def _revision_rows(
    name: str,
    revisions: Sequence[StackRevision],
    problems: Mapping[int, str],
    unused: dict[str, View],
) -> Iterator[View]:
    """Yield the rows, oldest first. Each takes the deployment that made it out of `unused`."""
    failures = {key: item["state"] for key, item in unused.items() if item["state"] != "succeeded"}
    undone = _describe_undone(revisions)
    for revision in revisions:
        is_current = revision.number == revisions[-1].number
        outcome, client = history.describe_outcome(revision), revision.note.origin.client
        is_usable = not (revision.number in problems or revision.outcome in _FAILED)
        yield {
            "number": revision.number,
            "at": times.seconds(revision.note.time),
            "author": history.describe_author(revision.note),
            "action": history.describe_action(revision.note),
            "outcome": outcome,
            # The revision of an automatic rollback works, although its deployment has failed.
            "result": failures.get(client, outcome),
            "commit": f"{history.describe_commit(revision)} {revision.commit.subject}".strip(),
            "changes": history.describe_changes(name, revision),
            "current": is_current,
            "undone": undone.get(revision.number, ""),
            "problem": problems.get(revision.number, ""),
            "restorable": is_usable and not is_current,
            "deployment": unused.pop(client, None),
        }


def _describe_undone(revisions: Sequence[StackRevision]) -> dict[int, str]:
    """Return text for each revision that had last changed a service of a later rollback."""
    last_changes: dict[str, StackRevision] = {}
    undone = {}
    for revision in revisions:
        names = set(revision.changes)
        if revision.note.cause in ROLLBACKS:
            for earlier in filter(None, map(last_changes.get, names)):
                extent = "" if names.issuperset(earlier.changes) else "partly "
                undone[earlier.number] = f"{extent}rolled back by revision {revision.number}"
        last_changes |= dict.fromkeys(names, revision)
    return undone
