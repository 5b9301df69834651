"""The calls that the artifact cache and the image cleanup make to managers."""

import asyncio
from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final

from grpc import aio

from swarmd.api.protos.artifacts_pb2 import (
    DownloadRequest,
    ListRetainedRequest,
    ListRetainedResponse,
)
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactRetentionStub, ArtifactsStub
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.errors import NotFoundError, SwarmError, UnavailableError, UnimplementedError
from swarmd.features.artifacts import limits
from swarmd.features.artifacts.incoming import IncomingFile
from swarmd.features.artifacts.limits import ArtifactError
from swarmd.rpc.errors import from_rpc_error
from workers.agent.common.remotes import Remotes

_CALL_SECONDS: Final = 30.0
_RETRY_SECONDS: Final = 1.0
_PATIENCE_SECONDS: Final = 30.0  # a manager may be restarting, or may not have seen the task yet


class Managers:
    """A client of all known managers. Transfers use their own connections, not the session's."""

    def __init__(
        self,
        dial: Callable[[str], AbstractAsyncContextManager[aio.Channel]],
        remotes: Remotes,
        clock: Clock,
    ) -> None:
        self._dial = dial
        self._remotes = remotes
        self._clock = clock

    async def retained(self, names: Collection[str]) -> set[str]:
        """Return the entries that revisions need, or raise SwarmError."""
        return set((await self._list_retained(ListRetainedRequest(names=names))).names)

    async def unused_images(self, identifiers: set[str]) -> set[str]:
        """Return the images that may be removed, or raise SwarmError."""
        response = await self._list_retained(ListRetainedRequest(images=identifiers))
        return set(response.unused_images)

    async def sort_builds(self, image_ids: set[str]) -> tuple[set[str], set[str]]:
        """Return the builds to keep, and those that nothing needs, or raise SwarmError."""
        response = await self._list_retained(ListRetainedRequest(builds=image_ids))
        return set(response.recorded_builds), set(response.unused_builds)

    async def removed_services(self, service_ids: set[str]) -> set[str]:
        """Return the services that no longer exist, or raise SwarmError."""
        response = await self._list_retained(ListRetainedRequest(service_ids=service_ids))
        return set(response.removed_service_ids)

    async def spare(self, names: Collection[str] = (), images: Collection[str] = ()) -> list[str]:
        """Return what may be deleted to free space, in that order, or raise SwarmError."""
        request = ListRetainedRequest(names=names, images=images, list_spare=True)
        return list((await self._list_retained(request)).spare)

    async def _list_retained(self, request: ListRetainedRequest) -> ListRetainedResponse:
        try:
            async with self._dial(self._remotes.select().addr) as channel:
                stub: Any = ArtifactRetentionStub(channel)
                response: ListRetainedResponse = await stub.ListRetained(
                    request, timeout=_CALL_SECONDS
                )
                return response
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error

    async def download(self, task_id: str, path: Path, report: Callable[[str], None]) -> None:
        """Download a task's upload from whichever manager has it, or raise ArtifactError."""
        deadline = self._clock.monotonic() + _PATIENCE_SECONDS
        while True:
            errors: dict[str, SwarmError] = {}
            weights = self._remotes.weights
            ranked = sorted(weights, key=weights.__getitem__, reverse=True)
            for address in dict.fromkeys(remote.addr for remote in ranked):
                try:
                    await self._download_from(address, task_id, path, report)
                except ArtifactError:
                    raise
                except SwarmError as error:
                    errors[address] = error
                else:
                    return
            reasons = "; ".join(f"{address}: {error}" for address, error in errors.items())
            is_lost = bool(errors) and all(
                isinstance(error, NotFoundError | UnimplementedError) for error in errors.values()
            )
            if is_lost or self._clock.monotonic() > deadline:
                raise ArtifactError(
                    f"no reachable manager has this upload ({reasons}); see `swarmctl upload ls`,"
                    " and if it is lost, deploy the same files again"
                )
            report("waiting for a manager that has the upload")
            await self._clock.sleep(_RETRY_SECONDS)

    async def _download_from(
        self, address: str, task_id: str, path: Path, report: Callable[[str], None]
    ) -> None:
        async with self._dial(address) as channel:
            stub: Any = ArtifactsStub(channel)
            call = stub.Download(DownloadRequest(task_id=task_id))
            with IncomingFile(path) as file:
                while (response := await _read(call)) is not aio.EOF:  # type: ignore[attr-defined]
                    await asyncio.to_thread(file.write, response.data, response.size)
                    report(f"downloading: {limits.format_progress(file.received, response.size)}")
                await asyncio.to_thread(file.commit)


async def _read(call: Any) -> Any:
    try:
        async with time_limit(limits.STALL_SECONDS):
            return await call.read()
    except TimeoutError as error:
        raise UnavailableError(f"the download stalled for {limits.STALL_SECONDS:g} s") from error
    except aio.AioRpcError as error:
        raise from_rpc_error(error) from error
