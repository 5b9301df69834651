"""Record the images that this node has pulled, and remove those that are no longer used.

An image is removed only if the engine lacked it before the pull, it has gained no other name, no
container has it, and a manager confirms that no revision or task refers to it. Any failure,
including a lost record, keeps the image. A disk that is short of space also loses the images of old
revisions.
"""

import asyncio
import contextlib
import hashlib
import json
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.api.images import identifier, is_pinned
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.mirror_writer import MirroredFile
from swarmd.state.state_dir import StateDir
from workers.agent.artifacts.managers import Managers
from workers.agent.common.reclaimer import Reclaimer, Shortage
from workers.agent.executors import FindUnusedImages
from workers.agent.executors.docker import images
from workers.agent.executors.docker.container import full_name
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.errors import PARSE_ERRORS, ConflictError
from workers.agent.executors.errors import GoneError, TemporaryError
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)

GRACE_SECONDS: Final = 60.0
"""How long an unused image is kept, so that a stack that is removed and deployed needs no pull."""
_CHECK_SECONDS: Final = 300.0
_PAUSE_SECONDS: Final = 2.0
_FORMAT: Final = 1


class PulledImages:
    """The images that this node has added to one engine, with the names that it gave them."""

    def __init__(
        self,
        engine: Engine,
        state_dir: StateDir,
        directories: Callable[[], list[Path]],
        clock: Clock,
    ) -> None:
        self._engine = engine
        self._directories = directories
        self._reclaimer = Reclaimer(clock)  # It frees nothing, and `run` replaces it.
        self._clock = clock
        suffix = hashlib.sha256(engine.address.encode()).hexdigest()[:12]
        self._file = MirroredFile(state_dir.container_owner.with_name(f"images-{suffix}.json"))
        self._names = _load(self._file)
        self._unused_since: dict[str, float] = {}
        self._reserved: list[str] = []
        self._lock = asyncio.Lock()
        self._loop: ReconcileLoop | None = None

    @contextlib.asynccontextmanager
    async def provide(self, spec: api.ContainerSpec) -> AsyncIterator[bool]:
        """Pull the spec's image if necessary, and keep it until the block has its container.

        Yield whether a registry has just provided it.
        """
        image = full_name(spec.image)
        async with self._lock:
            self._reserved.append(identifier(image))
        try:
            is_pulled = False
            if await images.needs_pull(self._engine, image):
                before, login = await self._list(), spec.pull_options.registry_auth
                with_room = partial(self._reclaimer.with_room, self._directories())
                if is_pulled := await images.pull(self._engine, image, login, with_room):
                    await self._record(image, before)
            yield is_pulled
        finally:
            self._reserved.remove(identifier(image))

    def has_pulled(self, image_id: str) -> bool:
        return image_id in self._names

    async def run(self, find_unused: FindUnusedImages, reclaimer: Reclaimer) -> None:
        """Remove unused images until cancelled."""
        self._reclaimer = reclaimer
        self._loop = ReconcileLoop(
            "remove unused images",
            partial(self._reconcile, find_unused),
            self._clock,
            kind=ProblemKind.AGENT,
            resync_seconds=_CHECK_SECONDS,
            pause_seconds=_PAUSE_SECONDS,
        )
        await self._loop.run()

    def wake(self) -> None:
        """Request a check, because an image may have become unused."""
        self._reclaimer.resume()
        if self._loop is not None:
            self._loop.wake()

    async def remove_unused(self, find_unused: FindUnusedImages) -> None:
        """Remove the images whose grace period has passed."""
        async with self._lock:
            idle = await self._find_idle()
        try:
            unused = await find_unused(set().union(*idle.values())) if idle else set()
        except SwarmError as error:
            log.debug("cannot list the unused images", extra=fields(reason=error))
            return
        now = self._clock.monotonic()
        self._unused_since = {
            key: self._unused_since.get(key, now) for key, names in idle.items() if names <= unused
        }
        for image_id, since in self._unused_since.items():
            if now - since >= GRACE_SECONDS:
                await self._remove_if_idle(image_id, idle[image_id])

    async def free(self, managers: Managers, shortage: Shortage) -> None:
        """Remove unused images without a grace period, and then those of the oldest revisions."""
        if not self._names:
            return
        async with self._lock:
            idle = await self._find_idle()
        if not (identifiers := set[str]().union(*idle.values())):
            return
        ranks = dict.fromkeys(await managers.unused_images(identifiers), -1)
        # An ID cannot be pulled, but in containerd's store it is also the digest.
        pullable = {identifier(name) for key in idle for name in self._names.get(key, ())}
        ranks |= {name: rank for rank, name in enumerate(await managers.spare(images=pullable))}
        spare = [key for key, names in idle.items() if names <= ranks.keys()]
        for image_id in sorted(spare, key=lambda key: max(ranks[name] for name in idle[key])):
            if await shortage.persists():
                await self._remove_if_idle(image_id, idle[image_id])

    async def _remove_if_idle(self, image_id: str, identifiers: set[str]) -> None:
        async with self._lock:
            if (await self._find_idle()).get(image_id) == identifiers:
                await self._remove(image_id)

    async def _reconcile(self, find_unused: FindUnusedImages, _is_resync: bool) -> float | None:
        if not self._names:
            return None
        with contextlib.suppress(TemporaryError):  # An outage is a problem of its own.
            await self.remove_unused(find_unused)
        return GRACE_SECONDS if self._unused_since else _CHECK_SECONDS

    async def _record(self, image: str, before: Mapping[str, set[str]]) -> None:
        async with self._lock:
            found = await self._engine.call(lambda client: client.inspect_image(image))  # type: ignore[no-untyped-call]
            image_id = found["Id"]
            added = {
                name
                for name in _names_of(found) - before.get(image_id, set())
                if is_pinned(name) or identifier(name) == identifier(image)
            }
            if added and (image_id in self._names or image_id not in before):
                self._names.setdefault(image_id, set()).update(added)
                await self._save()
                self.wake()

    async def _find_idle(self) -> dict[str, set[str]]:
        """Return the identifiers of each recorded image that nothing on this host uses."""
        present = await self._list()
        own = {
            key: names
            for key, names in self._names.items()
            if key in present and present[key] <= names
        }
        if own != self._names:
            self._names = own
            await self._save()
        containers = await self._engine.call(lambda client: client.containers(all=True))
        return {
            key: identifiers
            for key in own.keys() - {container["ImageID"] for container in containers}
            if (identifiers := set(map(identifier, (key, *present[key])))).isdisjoint(
                self._reserved
            )
        }

    async def _remove(self, image_id: str) -> None:
        names = self._names[image_id]
        # Docker requires `force` for an image with several tags or repositories.
        pinned = sum(map(is_pinned, names))
        force = pinned > 1 or len(names) - pinned > 1
        try:
            await self._engine.call(
                lambda client: client.remove_image(image_id, force=force, noprune=True)
            )
        except (ConflictError, GoneError) as error:  # such as an image that was built from it
            log.debug("keeping an image", extra=fields(image=image_id, reason=error))
            return
        log.info("removed an unused image", extra=fields(image=min(names)))
        del self._names[image_id]
        await self._save()

    async def _list(self) -> dict[str, set[str]]:
        found = await self._engine.call(lambda client: client.images(all=True))
        return {image["Id"]: _names_of(image) for image in found}

    async def _save(self) -> None:
        content = json.dumps({"format": _FORMAT, "images": self._names}, default=sorted)
        await asyncio.to_thread(self._file.write, content.encode())


def _names_of(image: Mapping[str, Any]) -> set[str]:
    names = (*(image.get("RepoTags") or ()), *(image.get("RepoDigests") or ()))
    return {name for name in names if not name.startswith("<none>")}


def _load(file: MirroredFile) -> dict[str, set[str]]:
    """Read the record, treating a damaged file or another format as empty."""
    with contextlib.suppress(OSError, *PARSE_ERRORS):
        if (content := json.loads(file.load()))["format"] == _FORMAT:
            return {key: set(names) for key, names in content["images"].items()}
    return {}
