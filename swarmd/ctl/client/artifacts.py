"""Pin the artifacts of services to their SHA-256, and upload the local ones to the manager."""

import asyncio
import hashlib
import json
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, Self

import click

from swarmd import api
from swarmd.common import masking
from swarmd.ctl.client.connection import CALL_TIMEOUT_SECONDS, Control
from swarmd.ctl.client.image_digests import SpecChange
from swarmd.ctl.client.references import add_references
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable
from swarmd.errors import SwarmError, UnavailableError
from swarmd.features.artifacts import limits
from swarmd.rules.display.words import listed
from swarmd.rules.labels import OMITTED_FILES
from swarmd.rules.releases import artifacts
from swarmd.rules.releases.artifact_sources import UPLOAD, Source, parse_directory
from swarmd.rules.settings import options

TYPE_CHECKING = False  # most commands need neither tarfile nor these messages
if TYPE_CHECKING:
    from swarmd.api.protos.artifacts_pb2 import FindUploadResponse, UploadRequest
    from swarmd.features.artifacts.pack import LocalArtifact

_OPTION: Final = options.OPTIONS["artifact"]
_QUIET_SECONDS: Final = 1.0
_TERMINAL_SECONDS: Final = 0.2
_LOG_SECONDS: Final = 5.0
_REFUSAL_SECONDS: Final = 5.0
_MAX_LISTED_PATHS: Final = 10


FindUnchanged = Callable[[api.ServiceSpec], Iterable[api.ServiceSpec]]
"""Returns the stored specs whose process a new spec leaves as it is, unless its files differ."""


async def resolve_artifact_flags(
    control: Control,
    spec: api.ServiceSpec,
    current: api.ServiceSpec | None,
    env_files: Iterable[str] = (),
) -> None:
    """Make the secret reference match `--artifact-secret`, and pin the artifact.

    It omits the env files, and the files that the service's last artifact has omitted.
    """
    name = options.of_service(spec).artifact_secret
    if name != ("" if current is None else options.of_service(current).artifact_secret):
        artifacts.remove_secret_reference(spec.task.container)
    if name and artifacts.secret_reference(spec.task.container) is None:
        reference = (f"source={name}", f"target={artifacts.SECRET_TARGET}")
        await add_references(control, spec, "secret", [reference])
    private = list(map(Path, env_files))
    if (source := options.of_service(spec).artifact) and source.is_local:
        root, _ = _split_directory(source.location)
        omitted = spec.annotations.labels.get(OMITTED_FILES, "[]")
        with suppress(ValueError, TypeError):  # any client can change the label
            private += (root / name for name in json.loads(omitted))

    def find_unchanged(new: api.ServiceSpec) -> Iterator[api.ServiceSpec]:
        if current and artifacts.is_same_process(artifacts.with_artifact_of(new, current), current):
            yield current

    await pin_artifacts(control, [(spec, current)], private, find_unchanged)


async def pin_artifacts(
    control: Control,
    changes: Iterable[SpecChange],
    private_files: Sequence[Path],
    find_unchanged: FindUnchanged,
    *,
    upload: bool = True,
) -> None:
    """Pin the artifact of each new spec, or raise SwarmError.

    An unchanged service keeps its artifact, even if that has files which a new one would omit.
    Without `upload`, nothing new is stored on the manager. A deployer must still send the files
    of an artifact that only other stacks use.
    """
    pinned: dict[tuple[Source, str], Source] = {}
    packages: dict[Source, _Package] = {}
    for spec, current in changes:
        artifacts.check_host_process(spec)
        if (source := options.of_service(spec).artifact) is None:
            continue
        reference = artifacts.secret_reference(spec.task.container)
        secret_id = reference.secret_id if reference else ""
        if source.is_url and reference and not secret_id:
            continue  # a dry run has not created the secret
        old = None if current is None else options.of_service(current).artifact
        with _name_errors(source):
            if source.is_local:
                if source not in packages:
                    packages[source] = _Package(control, source, private_files, upload=upload)
                await packages[source].pin(spec, find_unchanged(spec))
            else:
                if (source, secret_id) not in pinned and source != old:
                    pinned[source, secret_id] = await _pin(control, source, secret_id, old)
                options.set_option(spec, _OPTION, str(pinned.get((source, secret_id), source)))


@contextmanager
def _name_errors(source: Source) -> Iterator[None]:
    from grpc import aio  # noqa: PLC0415 - deferred for startup time

    from swarmd.rpc.errors import from_rpc_error  # noqa: PLC0415

    try:
        yield
    except (SwarmError, OSError, aio.AioRpcError) as error:
        cause = from_rpc_error(error) if isinstance(error, aio.AioRpcError) else error
        reason = str(cause)
        if isinstance(cause, OSError):
            reason = f"cannot read {cause.filename}: {cause.strerror}"
        raise SwarmError(
            f"artifact {masking.hide_credentials(source.location)}: {reason}"
        ) from error


async def _pin(control: Control, source: Source, secret_id: str, old: Source | None) -> Source:
    if source.digest:
        found = await _find_upload(control, source.digest)
        if found.needs_supply and source.is_url:
            _check_digest(source, await _resolve(control, source, secret_id))
        return source
    from grpc import StatusCode, aio  # noqa: PLC0415 - deferred for startup time

    try:
        return replace(source, digest=await _resolve(control, source, secret_id))
    except aio.AioRpcError as error:
        is_download_error = error.code() is StatusCode.FAILED_PRECONDITION
        if old is None or replace(old, digest="") != source or not is_download_error:
            raise
        _warn(source, f"{error.details()}: keeping its current digest")
        return old


def _warn(source: Source, text: str) -> None:
    warn(printable(f"artifact {masking.hide_credentials(source.location)}: {text}"))


async def _resolve(control: Control, source: Source, secret_id: str) -> str:
    from swarmd.api.protos.artifacts_pb2 import ResolveArtifactRequest  # noqa: PLC0415

    request, digest = ResolveArtifactRequest(url=source.location, secret_id=secret_id), ""
    with _Progress(f"Checking {source.name}") as progress:
        async for response in control.artifacts.Resolve(request):
            if not (digest := response.digest):
                progress.show(response.received, response.size)
    return digest


async def _find_upload(control: Control, digest: str) -> "FindUploadResponse":
    from swarmd.api.protos.artifacts_pb2 import FindUploadRequest  # noqa: PLC0415

    request = FindUploadRequest(digest=digest)
    response: FindUploadResponse = await control.artifacts.FindUpload(
        request, timeout=CALL_TIMEOUT_SECONDS
    )
    return response


def _check_digest(source: Source, digest: str) -> None:
    if source.digest not in ("", digest):
        raise SwarmError(
            f"checksum mismatch: expected sha256:{source.digest}, but it has sha256:{digest}"
        )


class _Package:
    """A local source, which is read and uploaded once for all services that name it."""

    def __init__(
        self, control: Control, source: Source, private_files: Sequence[Path], *, upload: bool
    ) -> None:
        self._control = control
        self._source = source
        self._private_files = private_files
        self._uploads = upload
        self._path, self._directory = _split_directory(source.location)
        self._name = Source(str(self._path)).name
        self._versions: dict[bool, tuple[LocalArtifact, Source]] = {}
        self._stored: set[Source] = set()

    async def pin(self, spec: api.ServiceSpec, unchanged: Iterable[api.ServiceSpec]) -> None:
        """Keep a stored spec's artifact if it has these files. Otherwise refuse likely secrets."""
        for stored in unchanged:
            if await self._keep(stored):
                spec.CopyFrom(artifacts.with_artifact_of(spec, stored))
                return
        local, pinned = await self._pack(omits=True)
        if secrets := await asyncio.to_thread(local.secrets):
            raise SwarmError(_describe_ignored(secrets, "are not in Git and may contain secrets"))
        await self._store(local, pinned)
        artifacts.set_artifact(spec, pinned, json.dumps(local.omitted) if local.omitted else "")

    async def _keep(self, stored: api.ServiceSpec) -> bool:
        old = options.of_service(stored).artifact
        local, pinned = await self._pack(omits=True)
        may_be_complete = OMITTED_FILES not in stored.annotations.labels  # as before 0.9.0
        if pinned != old and local.has_omissions and may_be_complete:
            with suppress(limits.ArtifactError, OSError):  # as for a virtual environment's links
                local, pinned = await self._pack(omits=False)
        if pinned == old:
            await self._store(local, pinned)
        return pinned == old

    async def _pack(self, *, omits: bool) -> tuple["LocalArtifact", Source]:
        from swarmd.features.artifacts.pack import LocalArtifact  # noqa: PLC0415 - deferred for startup time

        if omits not in self._versions:
            local = await asyncio.to_thread(
                LocalArtifact, self._path, self._private_files, omits=omits
            )
            pinned = Source(f"{UPLOAD}{self._name}", await self._hash(local), self._directory)
            self._versions[omits] = local, pinned
        return self._versions[omits]

    async def _hash(self, local: "LocalArtifact") -> str:
        """Return the digest, and read the files only if it is not in the cache."""
        from swarmd.features.artifacts import digest_cache  # noqa: PLC0415 - deferred for startup time

        if local.fingerprint and (digest := digest_cache.look_up(local.fingerprint)):
            return digest
        await asyncio.sleep(digest_cache.TICK_SECONDS)  # Any later write changes the fingerprint.
        content_hash = hashlib.sha256()
        async for data in _read(local, f"Reading {self._name}"):
            content_hash.update(data)
        if local.fingerprint and not local.has_changed:
            digest_cache.remember(local.fingerprint, content_hash.hexdigest())
        return content_hash.hexdigest()

    async def _store(self, local: "LocalArtifact", pinned: Source) -> None:
        from swarmd.features.artifacts import digest_cache  # noqa: PLC0415 - deferred for startup time

        if pinned in self._stored:
            return
        self._stored.add(pinned)
        if ignored := await asyncio.to_thread(local.ignored_by_git):
            _warn(self._source, _describe_ignored(ignored, "Git ignores"))
        for database in (await asyncio.to_thread(local.databases))[:_MAX_LISTED_PATHS]:
            _warn(self._source, _describe_database(database))
        _check_digest(self._source, pinned.digest)
        found = await _find_upload(self._control, pinned.digest)
        if not found.exists and (self._uploads or found.needs_supply):
            try:
                await _upload(self._control, local, self._name, pinned.digest)
            except Exception:
                digest_cache.forget(local.fingerprint)  # The manager may have refused the digest.
                raise


def _describe_ignored(paths: list[str], kind: str) -> str:
    paths = sorted(paths, key=lambda path: (path.rstrip("/").count("/"), path))
    return printable(
        f"includes files that {kind}: {listed(paths, _MAX_LISTED_PATHS)}. In .swarmdignore, add a"
        f' line such as "{paths[0]}" to leave them out, or "!{paths[0]}" to ship them'
    )


def _describe_database(path: str) -> str:
    return (
        f"includes the SQLite database {path}, but a release keeps no changes to its"
        f' files. Keep it in a data directory (x-swarmd: data_directory), or add "!{path}" to'
        " .swarmdignore if the program only reads it"
    )


def _split_directory(location: str) -> tuple[Path, str]:
    """Split PATH#DIRECTORY after the longest PATH that exists, since a name may contain "#"."""
    path = location
    while "#" in path and not _absolute(path).exists():
        path = path.rpartition("#")[0]
    if not path or not _absolute(path).exists():
        return _absolute(location), ""
    try:
        return _absolute(path), parse_directory(location[len(path) + 1 :])
    except ValueError as error:
        raise SwarmError(str(error)) from error


def _absolute(location: str) -> Path:
    """Return the path without "." and "..". A link keeps its name, which a command may refer to."""
    path = Path(location).expanduser().absolute()
    return path.resolve() if path.name == ".." else path


async def _upload(control: Control, local: "LocalArtifact", name: str, digest: str) -> None:
    from grpc import aio  # noqa: PLC0415 - deferred for startup time

    from swarmd.api.protos.artifacts_pb2 import UploadRequest  # noqa: PLC0415
    from swarmd.rpc.errors import is_status_lost  # noqa: PLC0415

    header = UploadRequest(digest=digest, size=local.size)
    read_errors: list[Exception] = []

    async def requests() -> AsyncIterator["UploadRequest"]:
        yield header
        try:
            async for data in _read(local, f"Uploading {name}"):
                yield UploadRequest(data=data)
        except (SwarmError, OSError) as error:  # grpcio would reduce it to a cancellation
            read_errors.append(error)

    try:
        await control.artifacts.Upload(requests())
    except aio.AioRpcError as error:
        if not is_status_lost(error):
            raise
        await _raise_refusal(control, header)
        raise UnavailableError("the upload was interrupted: try again") from error
    finally:
        if read_errors:
            raise read_errors.pop()


async def _raise_refusal(control: Control, header: "UploadRequest") -> None:
    """Announce an upload without sending data, so that no write can hide the manager's error."""
    from grpc import StatusCode, aio  # noqa: PLC0415 - deferred for startup time

    call = control.artifacts.Upload(timeout=_REFUSAL_SECONDS)
    try:
        with suppress(asyncio.InvalidStateError):  # the call has already ended
            await call.write(header)
        await call
    except aio.AioRpcError as error:
        if error.code() is not StatusCode.DEADLINE_EXCEEDED:
            raise


async def _read(local: "LocalArtifact", title: str) -> AsyncIterator[bytes]:
    chunks, done = local.chunks(), 0
    with _Progress(title) as progress:
        while (data := await asyncio.to_thread(next, chunks, None)) is not None:
            yield data
            done += len(data)
            progress.show(done, local.size)


class _Progress:
    """The progress of a long transfer: one changing line on a terminal, or occasional lines."""

    def __init__(self, title: str) -> None:
        self._title = printable(title)
        self._is_terminal = sys.stderr.isatty()
        self._due = time.monotonic() + _QUIET_SECONDS
        context = click.get_current_context(silent=True)
        self._is_quiet = bool(context and context.params.get("quiet"))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_terminal and not self._is_quiet:
            click.echo("\r\x1b[K", nl=False, err=True)

    def show(self, done: int, total: int) -> None:
        if self._is_quiet or time.monotonic() < self._due:
            return
        self._due = time.monotonic() + (_TERMINAL_SECONDS if self._is_terminal else _LOG_SECONDS)
        line = f"{self._title}: {limits.format_progress(done, total)}"
        click.echo(
            f"\r{line}\x1b[K" if self._is_terminal else line, nl=not self._is_terminal, err=True
        )
