"""Choose the local build of a task, and keep it for as long as a revision needs it.

A kept build has a tag of this node. Without one, `docker system prune` deletes an image whose tag
has been reused, and containerd's image store deletes it at once, even while a container runs it.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.features import docker_objects
from swarmd.rules.releases import _builds
from swarmd.rules.scheduling.node_problems import ProblemKind
from workers.agent.executors.docker.container import BUILD_LABEL, OWNER_LABEL
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.errors import ConflictError
from workers.agent.executors.docker.pulled_images import PulledImages
from workers.agent.executors.errors import ExecutorError, GoneError, RejectedError, TemporaryError
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)

SortBuilds = Callable[[set[str]], Awaitable[tuple[set[str], set[str]]]]
"""Selects the builds that revisions have recorded and the unused ones, or raises SwarmError."""
Image = Mapping[str, Any]
_CHECK_SECONDS: Final = 300.0
_RETRY_SECONDS: Final = 30.0
_PAUSE_SECONDS: Final = 2.0


def repository(owner: str) -> str:
    """Return the repository of a node's tags. No registry has it.

    `docker system prune --all` leaves a running image only the last of its sorted tags, which has
    to be the user's.
    """
    return f"0.swarmd.invalid/{owner}"


class LocalBuilds:
    """The builds that this node keeps in one engine."""

    def __init__(self, engine: Engine, pulled: PulledImages, owner: str, clock: Clock) -> None:
        self._engine = engine
        self._pulled = pulled
        self._owner = owner
        self._repository = repository(owner)
        self._clock = clock
        self._reserved: list[str] = []
        self._may_have_builds = True
        self._lock = asyncio.Lock()
        self._loop: ReconcileLoop | None = None

    @contextlib.asynccontextmanager
    async def provide(self, task: api.Task, spec: api.ContainerSpec) -> AsyncIterator[None]:
        """Make the task's image available until the block has its container, and set it in `spec`.

        Raise RejectedError if the node has only a build that the service must not run.
        """
        recorded = await self._inspect(_builds.of_task(task))
        async with contextlib.AsyncExitStack() as stack:
            is_enough = self._is_kept(recorded) and not (
                task.build_choice.takes_tag and await self._inspect(spec.image)
            )
            if is_enough:
                build: Image | None = recorded
            else:
                is_pulled = await stack.enter_async_context(self._pulled.provide(spec))
                build = await self._choose(task, spec, recorded, is_pulled=is_pulled)
            if build:
                self._reserved.append(build["Id"])
                stack.callback(self._reserved.remove, build["Id"])
                await self._keep(build["Id"])
                if _builds.of_task(task):
                    spec.labels[BUILD_LABEL] = build["Id"]
                if build["Id"] != (await self._inspect(spec.image)).get("Id"):
                    spec.image = build["Id"]
            yield

    async def _choose(
        self, task: api.Task, spec: api.ContainerSpec, recorded: Image, *, is_pulled: bool
    ) -> Image | None:
        """Choose between the tag and the record. Return None for an image from a registry."""
        if not _builds.is_movable(spec.image):
            return None
        chosen = tagged = await self._inspect(spec.image)
        is_undone = await self._is_among(tagged, task.build_choice.undone)
        takes_tag = (task.build_choice.takes_tag or is_pulled) and not is_undone
        if recorded and (not takes_tag or docker_objects.is_same_build(recorded, tagged)):
            chosen = recorded
        elif is_undone:
            raise RejectedError(
                f"image: {spec.image}: this node lacks build"
                f" {docker_objects.short_id(_builds.of_task(task))}, and has only the one that the"
                " rollback undoes: build the earlier code again, and deploy it"
            )
        elif await self._is_among(tagged, _replaced(task)):
            raise RejectedError(
                f"image: {spec.image}: a deployment has replaced this node's build: to return to"
                " it, deploy from this node; otherwise, copy the new one here with `docker save`"
                " and `docker load`"
            )
        if chosen and (self._is_kept(chosen) or (not is_pulled and self._is_local(chosen))):
            return chosen
        spec.image = spec.image if chosen.get("Id") == tagged.get("Id") else chosen["Id"]
        return None

    async def describe(self, task: api.Task, container: str) -> api.TaskStatus.Build | None:
        """Return the local build of a container, and make sure that it is kept."""
        if not _builds.is_movable(task.spec.container.image):
            return None
        with contextlib.suppress(ExecutorError):
            inspected = await self._engine.inspect(container)
            image = await self._inspect(inspected["Image"])
            is_build = (
                self._is_kept(image) or _is_marked(inspected["Config"]) or not _digests(image)
            )
            if image and is_build and self._is_local(image):
                await self._keep(image["Id"])
                recorded, choice = _builds.of_task(task), task.build_choice
                tagged = await self._inspect(task.spec.container.image)
                return api.TaskStatus.Build(
                    image_id=image["Id"],
                    lacks_recorded=bool(recorded) and not await self._inspect(recorded),
                    skips_tag=choice.takes_tag and await self._is_among(tagged, choice.undone),
                )
        return None

    async def run(self, sort_builds: SortBuilds) -> None:
        """Add and remove this node's tags until cancelled."""
        self._loop = ReconcileLoop(
            "keep local builds",
            partial(self._reconcile, sort_builds),
            self._clock,
            kind=ProblemKind.AGENT,
            resync_seconds=_CHECK_SECONDS,
            pause_seconds=_PAUSE_SECONDS,
        )
        await self._loop.run()

    def wake(self) -> None:
        """Request a check, because a build may have become unused."""
        if self._loop is not None and self._may_have_builds:
            self._loop.wake()

    async def update_tags(self, sort_builds: SortBuilds) -> None:
        """Keep the builds that revisions have recorded, and release the unused ones."""
        listed = await self._engine.call(lambda client: client.images())
        kept = {image["Id"] for image in listed if self._is_kept(image)}
        self._may_have_builds = bool(kept or self._reserved)
        others = {image["Id"] for image in listed if self._is_local(image)} - kept
        unmarked = {item["ImageID"] for item in await self._containers() if not _is_marked(item)}
        others -= {image["Id"] for image in listed if _digests(image)} & unmarked  # pulled ones
        recorded, unused = await sort_builds(kept | others) if kept | others else (set(), set())
        for image_id in recorded & others:
            await self._keep(image_id)
        for image_id in unused & kept:
            await self._release(image_id)

    async def _reconcile(self, sort_builds: SortBuilds, _is_resync: bool) -> float | None:
        try:
            with contextlib.suppress(TemporaryError, GoneError):  # An outage is its own problem.
                await self.update_tags(sort_builds)
        except SwarmError as error:
            log.debug("cannot list the recorded builds", extra=fields(reason=error))
            return _RETRY_SECONDS
        return None

    async def _keep(self, image_id: str) -> None:
        tag, self._may_have_builds = docker_objects.short_id(image_id), True
        async with self._lock:
            if not self._is_kept(await self._inspect(image_id)):
                await self._engine.call(lambda client: client.tag(image_id, self._repository, tag))

    async def _release(self, image_id: str) -> None:
        """Remove this node's tag. The engine deletes the image if it has no other."""
        name = f"{self._repository}:{docker_objects.short_id(image_id)}"
        async with self._lock:
            used = {item["ImageID"] for item in await self._containers()}
            if image_id not in used.union(self._reserved):
                with contextlib.suppress(ConflictError, GoneError):
                    await self._engine.call(lambda client: client.remove_image(name))

    async def _is_among(self, image: Image, image_ids: Iterable[str]) -> bool:
        for image_id in image_ids:
            if docker_objects.is_same_build(image, await self._inspect(image_id)):
                return True
        return False

    async def _containers(self) -> list[dict[str, Any]]:
        filters = {"label": [f"{OWNER_LABEL}={self._owner}"]}
        return list(await self._engine.call(lambda c: c.containers(all=True, filters=filters)))

    def _is_kept(self, image: Image) -> bool:
        return any(name.startswith(f"{self._repository}:") for name in image.get("RepoTags") or ())

    def _is_local(self, image: Image) -> bool:
        """Return False for a pulled image. In containerd's store, a build has a digest too."""
        is_remote = any(not name.endswith(image["Id"]) for name in _digests(image))
        return self._is_kept(image) or not (is_remote or self._pulled.has_pulled(image["Id"]))

    async def _inspect(self, image: str) -> Image:
        with contextlib.suppress(GoneError):
            if image:
                return dict(await self._engine.call(lambda client: client.inspect_image(image)))  # type: ignore[no-untyped-call]
        return {}


def _is_marked(container: Mapping[str, Any]) -> bool:
    return BUILD_LABEL in container["Labels"]


def _digests(image: Image) -> list[str]:
    return [name for name in image.get("RepoDigests") or () if not name.startswith("<none>")]


def _replaced(task: api.Task) -> list[str]:
    has_record = bool(_builds.of_task(task))
    return docker_objects.replaced_images(task.service_annotations) if has_record else []
