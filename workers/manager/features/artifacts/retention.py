"""Determine which artifacts and container images are still needed."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from swarmd import api
from swarmd.api import images, tasks, times
from swarmd.api.protos.artifacts_pb2 import (
    DiscardUploadRequest,
    DiscardUploadResponse,
    ListRetainedRequest,
    ListRetainedResponse,
    UploadStatus,
)
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactRetentionServicer
from swarmd.common.concurrency import iter_cooperatively
from swarmd.errors import NotLeaderError
from swarmd.rules import labels
from swarmd.rules.releases import artifacts
from swarmd.store import ReadTx, Store, WriteTx
from workers.manager.common import cluster_settings
from workers.manager.common.history import deleted_uploads, retained_specs
from workers.manager.common.history.essential import essential_specs
from workers.manager.common.history.retention import has_worked


class RetentionApi(ArtifactRetentionServicer):
    """The servicer that nodes ask before they delete cached artifacts."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def ListRetained(
        self, request: ListRetainedRequest, context: Any
    ) -> ListRetainedResponse:
        if not self._store.lease.held:
            raise NotLeaderError
        tx = self._store.view()
        retained = await retained_names(tx) if request.names else set()
        recorded, unused = await _sort_builds(tx, request.builds)
        return ListRetainedResponse(
            recorded_builds=recorded,
            unused_builds=unused,
            removed_service_ids=[key for key in request.service_ids if not tx.services.get(key)],
            names=[name for name in request.names if name in retained],
            unused_images=await _unused_images(tx, request.images),
            spare=await _spare(tx, {*request.names, *request.images}) if request.list_spare else (),
        )

    async def DiscardUpload(
        self, request: DiscardUploadRequest, context: Any
    ) -> DiscardUploadResponse:
        def discard(tx: WriteTx) -> DiscardUploadResponse:
            if any(item and item.source.digest == request.digest for item, _ in _essential(tx)):
                return DiscardUploadResponse()
            deleted_uploads.mark(tx, request.digest)
            return DiscardUploadResponse(discarded=True)

        return await self._store.update(discard)


def _essential(tx: ReadTx) -> Iterator[tuple[artifacts.Release | None, str]]:
    """Yield the releases and images that a lack of space never deletes."""
    for spec in essential_specs(tx):
        yield artifacts.of_service(spec), spec.task.container.image
    for task in tx.tasks.find():
        if _may_run(task):
            yield artifacts.of_task(task), task.spec.container.image


def _may_run(task: api.Task) -> bool:
    return tasks.is_wanted(task) or not tasks.is_terminal(task)


async def essential_digests(tx: ReadTx) -> set[str]:
    """Return the digests of the artifacts that a lack of space never deletes."""
    return {item.source.digest async for item, _ in iter_cooperatively(_essential(tx)) if item}


async def working_digests(tx: ReadTx) -> set[str]:
    """Return the digests of the artifacts of the revisions that have not failed."""
    revisions = iter_cooperatively(tx.revisions.find())
    found = [artifacts.of_service(item.spec) async for item in revisions if has_worked(tx, item)]
    return {release.source.digest for release in found if release}


async def _spare(tx: ReadTx, present: set[str]) -> list[str]:
    """Return what a node can get again: its copies of uploads, failed releases, and the oldest."""
    kept, last_used = set[str](), dict[str, float]()
    removes_images = cluster_settings.read(tx).image_cleanup
    ordered = sorted(tx.revisions.find(), key=lambda item: times.seconds(item.note.time))
    working = {item.id async for item in iter_cooperatively(ordered) if has_worked(tx, item)}
    ordered.sort(key=lambda item: item.id in working)
    async for rank, revision in iter_cooperatively(enumerate(ordered, 1)):
        if release := artifacts.of_service(revision.spec):
            last_used[release.name] = rank
            # A URL may have changed, so its download outlasts all releases.
            last_used[release.source.digest] = len(ordered) + rank if release.source.is_url else 0
        elif removes_images:
            last_used[images.identifier(revision.spec.task.container.image)] = rank
    async for release, image in iter_cooperatively(_essential(tx)):
        kept.add(release.name if release else images.identifier(image))
        if release and release.source.is_url:
            kept.add(release.source.digest)
        elif release:
            last_used.setdefault(release.source.digest, 0)
    return sorted((present & last_used.keys()) - kept, key=last_used.__getitem__)


async def _unused_images(tx: ReadTx, identifiers: Sequence[str]) -> list[str]:
    """Return the images that no retained revision or unfinished task uses."""
    if not identifiers or not cluster_settings.read(tx).image_cleanup:
        return []
    specs, all_tasks = list(retained_specs(tx)), tx.tasks.find()
    names = {spec.task.container.image async for spec in iter_cooperatively(specs)}
    async for task in iter_cooperatively(all_tasks):
        if not tasks.is_terminal(task):
            names.add(task.spec.container.image)
    used = {images.identifier(name) async for name in iter_cooperatively(names)}
    return [identifier for identifier in identifiers if identifier not in used]


async def _sort_builds(tx: ReadTx, image_ids: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the builds that a retained revision has recorded, and those that nothing needs."""
    specs = list(retained_specs(tx)) if image_ids else []
    known = {
        spec.annotations.labels.get(labels.IMAGE_ID) async for spec in iter_cooperatively(specs)
    }
    known.update(service.build.image_id for service in tx.services.find() if image_ids)
    others = {images.identifier(key): key for key in image_ids if key not in known}
    unused = [others[name] for name in await _unused_images(tx, list(others))]
    return [key for key in image_ids if key in known], unused


async def retained_names(tx: ReadTx) -> set[str]:
    """Return the digests and release names of all retained revisions."""
    names: set[str] = set()
    async for spec in iter_cooperatively(retained_specs(tx)):
        if release := artifacts.of_service(spec):
            names |= {release.source.digest, release.name}
    return names


async def find_uploads(tx: ReadTx) -> list[UploadStatus]:
    """Return the uploads of current specs, then those of retained revisions and current tasks."""
    services, revisions, all_tasks = tx.services.find(), tx.revisions.find(), tx.tasks.find()
    uploads = await _describe_current(services)
    async for service in iter_cooperatively(services):
        _add(uploads, artifacts.of_service(service.previous_spec))
    async for revision in iter_cooperatively(revisions):
        if not deleted_uploads.affects(tx, revision):
            _add(uploads, artifacts.of_service(revision.spec))
    async for task in iter_cooperatively(all_tasks):
        if _may_run(task):
            _add(uploads, artifacts.of_task(task))
    return list(uploads.values())


async def find_current_uploads(tx: ReadTx) -> list[UploadStatus]:
    """Return the uploads of the services' current specs."""
    return list((await _describe_current(tx.services.find())).values())


async def _describe_current(services: Iterable[api.Service]) -> dict[str, UploadStatus]:
    uploads: dict[str, UploadStatus] = {}
    async for service in iter_cooperatively(services):
        if (status := _add(uploads, artifacts.of_service(service.spec))) is not None:
            status.services.append(service.spec.annotations.name)
    for status in uploads.values():
        status.services.sort()
    return dict(sorted(uploads.items(), key=lambda item: item[1].services[0]))


def _add(
    uploads: dict[str, UploadStatus], release: artifacts.Release | None
) -> UploadStatus | None:
    if release is None or not (source := release.source).is_upload:
        return None
    if source.digest not in uploads:
        uploads[source.digest] = UploadStatus(digest=source.digest, name=source.name)
    return uploads[source.digest]
