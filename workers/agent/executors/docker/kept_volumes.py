"""Keep a replica's anonymous volumes for its next task, until its service is removed.

Each gets a name that follows from the replica and the path, so the node stores nothing. The name
has the form of a generated one, but the engine does not delete a named volume with its container.

One container at a time uses them. A manager does not know the volumes of an image, so it may ask
for a start-first update; `workers.agent.tasks.start_conditions` then stops the old task.
"""

import asyncio
import contextlib
import hashlib
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from posixpath import normpath
from typing import Any, Final

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.runtime import anonymous_volumes
from swarmd.rules.runtime.anonymous_volumes import SERVICE_LABEL, is_generated
from swarmd.rules.scheduling.node_problems import ProblemKind
from workers.agent.executors.docker.container import OWNER_LABEL, TASK_ID_LABEL
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.errors import ConflictError
from workers.agent.executors.errors import GoneError, InProgressError, TemporaryError
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)

FindRemoved = Callable[[set[str]], Awaitable[set[str]]]
"""Selects the IDs of the services that no longer exist, or raises SwarmError."""
_CHECK_SECONDS: Final = 300.0
_RETRY_SECONDS: Final = 30.0
_PAUSE_SECONDS: Final = 2.0
_REPORT_SECONDS: Final = 1.0


class KeptVolumes:
    """The volumes that this node keeps in one engine."""

    def __init__(self, engine: Engine, owner: str, clock: Clock) -> None:
        self._engine = engine
        self._owner = owner
        self._clock = clock
        self._loop: ReconcileLoop | None = None
        self._starts = weakref.WeakValueDictionary[tuple[str, int], asyncio.Lock]()

    async def add_to(self, config: dict[str, Any], task: api.Task) -> None:
        """Name the anonymous volumes of a container's configuration and of its image."""
        if not anonymous_volumes.are_kept(task):
            return
        image = await self._engine.call(lambda client: client.inspect_image(config["Image"]))  # type: ignore[no-untyped-call]
        mounts = config["HostConfig"]["Mounts"]
        declared = {_clean(path) for path in (image.get("Config") or {}).get("Volumes") or ()}
        for path in sorted(declared - {_clean(mount["Target"]) for mount in mounts}):
            mounts.append({"Type": "volume", "Target": path})
        for mount in mounts:
            if mount["Type"] == "volume" and not mount.get("Source"):
                key = f"{task.service_id} {task.slot or task.node_id} {_clean(mount['Target'])}"
                mount["Source"] = hashlib.sha256(key.encode()).hexdigest()
                labels = mount.setdefault("VolumeOptions", {}).setdefault("Labels", {})
                labels.update({OWNER_LABEL: self._owner, SERVICE_LABEL: task.service_id})

    @contextlib.asynccontextmanager
    async def lock(self, task: api.Task, name: str) -> AsyncIterator[None]:
        """Start a container in this block, or raise InProgressError if its volumes are in use."""
        async with self._starts.setdefault((task.service_id, task.slot), asyncio.Lock()):
            if anonymous_volumes.are_kept(task):
                await self._wait_unused(name)
            yield

    async def _wait_unused(self, name: str) -> None:
        mounts = (await self._engine.inspect(name))["Mounts"]
        if not (own := [m["Name"] for m in mounts if is_generated(m.get("Name") or "")]):
            return
        filters = {"volume": own, "label": [TASK_ID_LABEL]}
        for user in await self._engine.call(lambda client: client.containers(filters=filters)):
            holder_id = user["Labels"][TASK_ID_LABEL]
            try:
                async with time_limit(_REPORT_SECONDS):
                    with contextlib.suppress(GoneError):
                        await self._engine.wait(user["Id"], holder_id, lambda s: s.has_exited)
            except TimeoutError:
                raise InProgressError(TaskCondition.DATA_LOCKED.text(holder_id)) from None

    async def run(self, find_removed: FindRemoved) -> None:
        """Delete the volumes of removed services until cancelled."""
        self._loop = ReconcileLoop(
            "delete the volumes of removed services",
            partial(self._reconcile, find_removed),
            self._clock,
            kind=ProblemKind.AGENT,
            resync_seconds=_CHECK_SECONDS,
            pause_seconds=_PAUSE_SECONDS,
        )
        await self._loop.run()

    def wake(self) -> None:
        """Request a check, because a service may have been removed."""
        if self._loop is not None:
            self._loop.wake()

    async def _reconcile(self, find_removed: FindRemoved, _is_resync: bool) -> float | None:
        filters = {"label": [f"{OWNER_LABEL}={self._owner}", SERVICE_LABEL]}
        try:
            listing = await self._engine.call(lambda client: client.volumes(filters))
            owners = {
                item["Name"]: item["Labels"][SERVICE_LABEL] for item in listing["Volumes"] or ()
            }
            removed = await find_removed(set(owners.values())) if owners else set()
        except TemporaryError:  # An outage is its own problem.
            return None
        except SwarmError as error:
            log.debug("cannot list the removed services", extra=fields(reason=error))
            return _RETRY_SECONDS
        for name in (name for name, owner in owners.items() if owner in removed):
            with contextlib.suppress(ConflictError, GoneError, TemporaryError):  # It may be in use.
                await self._engine.call(partial(_remove, name=name))
        return _CHECK_SECONDS if owners else None


def _remove(client: Any, name: str) -> None:
    client.remove_volume(name)


def _clean(path: str) -> str:
    return normpath("/" + path.lstrip("/"))
