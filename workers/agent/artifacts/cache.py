"""Install each release once, and delete the ones that are no longer needed.

    archives/<digest>        a verified download, or a hard link to the upload of this node
    releases/<name>/         the unpacked files, owned by the task's user
    releases/<name>.json     the record, written last: without it, the directory is incomplete

A release is built at its final path, because a virtualenv cannot be moved. All names start with the
digest. One lock covers a digest's archive and installations, and another covers each release.
"""

import asyncio
import contextlib
import hashlib
import json
import os
import secrets
import stat
import weakref
from collections.abc import Awaitable, Callable, Hashable, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnavailableError
from swarmd.features.artifacts import limits
from swarmd.features.artifacts.incoming import PARTIAL_SUFFIX
from swarmd.features.artifacts.limits import ArtifactError, NoSpaceError
from swarmd.launcher import python_command
from swarmd.rules.releases import artifacts
from swarmd.rules.releases.artifacts import PREFIX_CHARS, Release
from swarmd.state.artifact_dirs import RECORD_SUFFIX, ArtifactDirs
from swarmd.state.state_dir import replace_file
from swarmd.system.files.flushing import flush, flush_file_system
from swarmd.system.trees import remove_tree
from workers.agent.artifacts import writable
from workers.agent.artifacts.links import CurrentLinks
from workers.agent.artifacts.managers import Managers
from workers.agent.common.reclaimer import Reclaimer, Shortage
from workers.common.reconcile import Failures

log = get_logger(__name__)
_SILENCE_SECONDS: Final = 600.0  # longer than all retries of a download

FORMAT: Final = 1
_SWEEP_SECONDS: Final = 600.0
_SWEEP_DELAY_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True)
class Request:
    """What one task provides to install its release."""

    release: Release
    task_id: str
    owner: tuple[int, int]
    secret: bytes | None = field(repr=False)
    stop_setup: Callable[[], Awaitable[None]]
    """Kills a setup command that an earlier attempt left running."""
    run_setup: Callable[[], Awaitable[None]]
    setup_limits: Hashable = None
    """A failure under other limits does not count for this task."""
    seals: bool = False
    """Whether file modes must make the release read-only, because the task has no mounts."""


@dataclass(slots=True, weakref_slot=True)
class _Work:
    """The state that the tasks waiting for one digest share."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    progress: str = "downloading"
    failures: dict[Hashable, ArtifactError] = field(default_factory=dict)  # the latest of each kind

    def report(self, progress: str) -> None:
        self.progress = progress


class ArtifactCache:
    """The artifacts on this node."""

    def __init__(
        self, dirs: ArtifactDirs, managers: Managers, reclaimer: Reclaimer, clock: Clock
    ) -> None:
        self.dirs = dirs
        self._managers = managers
        self._reclaimer = reclaimer
        self._clock = clock
        self._work: weakref.WeakValueDictionary[str, _Work] = weakref.WeakValueDictionary()
        self._locks = weakref.WeakValueDictionary[str, asyncio.Lock]()
        self._sweep_requested = asyncio.Event()
        self._deleting = asyncio.Lock()

    def directory(self, release: Release) -> Path:
        return self.dirs.releases / release.name

    def progress(self, release: Release) -> str:
        """Describe the current step of a release's installation."""
        return self._work_for(release.name).progress

    def is_installed(self, release: Release, uid: int, gid: int) -> bool:
        """Return whether the release is complete. Raise ArtifactError if it cannot be used."""
        path, record = self.dirs.record(release.name), self._read_record(release)
        if (version := record.get("format")) is None:
            return False
        if version != FORMAT:
            raise ArtifactError(
                f"{path} has format {version}, but this release of swarmd reads format {FORMAT}:"
                " upgrade the node, or delete that file"
            )
        directory = self.directory(release)
        if record.get("uid") != uid or not directory.is_dir():
            return False
        info = directory.stat()
        if uid not in (0, info.st_uid) and not (info.st_mode & stat.S_IXOTH or info.st_gid == gid):
            raise ArtifactError(
                f"{directory} belongs to user {info.st_uid}, but the program runs as user {uid}:"
                f" run `chown -R {uid}:{gid} {directory}`"
            )
        return True

    async def install(self, request: Request) -> None:
        """Install a release unless another task has done so, or raise ArtifactError.

        Tasks that wait for the same attempt share its failure.
        """
        release = request.release
        work = self._work_for(release.name)
        attempt = (release.name, request.setup_limits)
        earlier_failure = work.failures.get(attempt)
        async with work.lock, self._lock(release.name):
            if self.is_installed(release, *request.owner):
                return
            if (failure := work.failures.get(attempt)) is not earlier_failure:
                raise ArtifactError(str(failure))
            try:
                await self._install(request, work)
            except ArtifactError as error:
                work.failures[attempt] = ArtifactError(str(error))  # without the traceback
                raise
            finally:
                self.request_sweep()
        log.info("installed an artifact", extra=fields(directory=self.directory(release)))

    def request_sweep(self) -> None:
        """Check soon which artifacts are still needed."""
        self._sweep_requested.set()

    async def run(self, live_tasks: Callable[[], Iterable[api.Task]], links: CurrentLinks) -> None:
        """Delete unused artifacts until cancelled. Nothing is deleted without a leader."""
        with Failures("delete unused artifacts", self._clock) as failures:
            while True:
                await self._clock.sleep(_SWEEP_DELAY_SECONDS)
                self._sweep_requested.clear()
                try:
                    await self.sweep(live_tasks, links)
                    failures.clear()
                except UnavailableError as error:  # The lack of a leader is reported elsewhere.
                    log.info("cannot delete unused artifacts now", extra=fields(reason=error))
                except (SwarmError, OSError) as error:
                    failures.add(error)
                await wait_event(self._sweep_requested, self._clock, _SWEEP_SECONDS)

    async def sweep(
        self, live_tasks: Callable[[], Iterable[api.Task]], links: CurrentLinks
    ) -> None:
        """Delete incomplete entries, and those that no revision, task or link needs."""
        names, copies = self._entries(), list(self.dirs.writable.glob("*"))
        if not (names or copies):
            return
        self.dirs.check_owner()
        retained = await self._managers.retained(names)
        await self._delete_copies(copies, live_tasks)
        for name, path in names.items():
            is_complete = path.parent == self.dirs.archives or self.dirs.record(name).exists()
            if not (name in retained and is_complete):
                await self._delete(path, live_tasks, links)

    async def free(
        self, live_tasks: Callable[[], Iterable[api.Task]], links: CurrentLinks, shortage: Shortage
    ) -> None:
        """Sweep, and then delete retained entries while the shortage persists."""
        await self.sweep(live_tasks, links)
        names = self._entries()
        for name in await self._managers.spare(names) if names else ():
            if name in names and await shortage.persists():
                await self._delete(names[name], live_tasks, links)

    def _entries(self) -> dict[str, Path]:
        paths = [*self.dirs.archives.glob("*"), *self.dirs.releases.glob("*")]
        return {path.name.removesuffix(RECORD_SUFFIX): path for path in paths}

    async def _delete(
        self, path: Path, live_tasks: Callable[[], Iterable[api.Task]], links: CurrentLinks
    ) -> None:
        """Delete an entry unless it is being installed, or a task or link needs it."""
        name, is_archive = path.name.removesuffix(RECORD_SUFFIX), path.parent == self.dirs.archives
        work = self._work_for(name)
        lock = work.lock if is_archive else self._lock(name)
        async with self._deleting:  # `free` must not skip an entry that a sweep is deleting.
            if lock.locked():
                return
            async with lock:
                if name in _names_in_use(live_tasks()) | links.needed_releases():
                    return
                if is_archive:
                    await asyncio.to_thread(path.unlink, missing_ok=True)
                else:
                    await self._delete_release(name)
        log.info("deleted an unused artifact", extra=fields(name=name))

    async def copy_writable(self, release: Release, task_id: str, owner: tuple[int, int]) -> None:
        """Give a task new copies of its writable directories, or raise ArtifactError."""
        self.request_sweep()  # The copies of the replica's last task may have filled the disk.
        await self._reclaimer.with_room(
            [self.dirs.releases],
            partial(self._copy_writable, release, task_id, owner),
            partial(self._delete_copies, [self.dirs.writable / task_id], list),
        )

    async def _copy_writable(self, release: Release, task_id: str, owner: tuple[int, int]) -> None:
        directory, top = self.dirs.writable / task_id, self.directory(release)
        async with self._lock(task_id):
            await asyncio.to_thread(writable.create_directory, directory, owner)
            for name, target in writable.copies(directory, release.writable).items():
                path = Path(release.source.directory, name)
                await asyncio.to_thread(writable.create_mount_point, top, path)
                await writable.copy(top / path, target, owner)

    def is_sealed(self, release: Release) -> bool:
        """Return whether file modes make the release read-only."""
        return bool(self._read_record(release).get("sealed"))

    async def unseal(self, release: Release, owner: tuple[int, int]) -> None:
        """Make a sealed release writable for all of its tasks, or raise ArtifactError."""
        async with self._lock(release.name):
            await writable.set_modes(self.directory(release), (), "u+w", owner)
            await asyncio.to_thread(self._commit, release, owner[0], is_sealed=False)

    def _read_record(self, release: Release) -> dict[str, Any]:
        try:
            return dict(json.loads(self.dirs.record(release.name).read_bytes()))
        except (OSError, ValueError, TypeError):
            return {}

    async def _delete_copies(
        self, directories: Iterable[Path], live_tasks: Callable[[], Iterable[api.Task]]
    ) -> None:
        live_ids = {task.id for task in live_tasks()}
        for directory in directories:
            if directory.name not in live_ids:
                async with self._lock(directory.name):  # The node may restart the task.
                    if all(task.id != directory.name for task in live_tasks()):
                        await asyncio.to_thread(remove_tree, directory, of_task=True)

    def _lock(self, name: str) -> asyncio.Lock:
        """Return the lock of a release, or of the copies of the task with this ID."""
        return self._locks.setdefault(name, asyncio.Lock())

    def _work_for(self, name: str) -> _Work:
        return self._work.setdefault(name[:PREFIX_CHARS], _Work())

    async def _delete_release(self, name: str) -> None:
        with contextlib.suppress(OSError):
            self.dirs.record(name).unlink()  # before any await, so that no task starts to use it
        await asyncio.to_thread(_remove_release, self.dirs.releases / name)

    async def _install(self, request: Request, work: _Work) -> None:
        release, source = request.release, request.release.source
        await request.stop_setup()
        await self._delete_release(release.name)
        for leftover in self.dirs.archives.glob(f"{source.digest}.*{PARTIAL_SUFFIX}"):
            await asyncio.to_thread(leftover.unlink, missing_ok=True)
        await self._reclaimer.with_room(
            [self.dirs.releases],
            partial(self._build, request, work),
            partial(self._delete_release, release.name),
        )

    async def _build(self, request: Request, work: _Work) -> None:
        release, source = request.release, request.release.source
        archive = self.dirs.archives / source.digest
        try:
            if not (source.is_url or archive.exists()):
                await asyncio.to_thread(_link_if_intact, self.dirs.uploads / source.digest, archive)
            if not (source.is_url or archive.exists()):
                await self._managers.download(request.task_id, archive, work.report)
            await _run_installer(request, archive, self.directory(release), work.report)
        except ArtifactError as error:
            raise type(error)(f"{source.name}: {error}") from error
        if release.setup:
            work.report("running the setup command")
            await request.run_setup()
        if request.seals:
            top = self.directory(release)
            paths = [Path(source.directory, name) for name in release.writable]
            for path in paths:
                await asyncio.to_thread(writable.create_mount_point, top, path)
            await writable.set_modes(top, paths, "a-w", request.owner)
        await asyncio.to_thread(self._commit, release, request.owner[0], is_sealed=request.seals)

    def _commit(self, release: Release, uid: int, *, is_sealed: bool) -> None:
        """Write the record once the files would survive a power failure."""
        record = {"format": FORMAT, "digest": release.source.digest, "uid": uid}
        if is_sealed:
            record["sealed"] = True
        try:
            flush_file_system(self.dirs.releases)
            replace_file(self.dirs.record(release.name), json.dumps(record).encode())
        except OSError as error:
            raise limits.disk_error(error, self.dirs.releases) from error


def _link_if_intact(upload: Path, archive: Path) -> None:
    """Share the file of this node's manager if possible, because a copy needs as much space."""
    with contextlib.suppress(OSError), upload.open("rb") as file:
        if hashlib.file_digest(file, "sha256").hexdigest() == upload.name:
            archive.hardlink_to(upload)


def _remove_release(path: Path) -> None:
    """Delete a release. Move what is left aside, where the next sweep finds it."""
    if path.exists():
        flush(path.parent)  # Its record must not return without its files.
    if not remove_tree(path, of_task=True):
        with contextlib.suppress(OSError):
            path = path.rename(path.with_name(f"deleted-{secrets.token_hex(8)}"))
        log.warning("cannot delete all files of a release: retrying later", extra=fields(path=path))


def _names_in_use(live_tasks: Iterable[api.Task]) -> set[str]:
    releases = set(filter(None, map(artifacts.of_task, live_tasks)))
    downloads = {release.source.digest for release in releases if release.source.is_url}
    return downloads | {release.name for release in releases}


async def _run_installer(
    request: Request, archive: Path, directory: Path, report: Callable[[str], None]
) -> None:
    source = request.release.source
    message = {
        "parent": os.getpid(),
        "url": source.location,
        "name": source.name,
        "secret": None if request.secret is None else request.secret.hex(),
        "archive": str(archive),
        "directory": str(directory),
        "owner": request.owner,
    }
    try:
        process = await asyncio.create_subprocess_exec(
            *python_command("workers.agent.artifacts.installer"),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
    except OSError as error:
        raise ArtifactError(f"cannot start the installer: {error.strerror}") from error
    assert process.stdin is not None
    assert process.stdout is not None
    last_line = ""
    try:
        process.stdin.write(json.dumps(message).encode())
        process.stdin.close()
        while line := await _read_progress(process.stdout):
            report(last_line := json.loads(line))
    except BaseException:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        raise
    finally:
        code = await process.wait()
    if code == os.EX_CANTCREAT:
        raise NoSpaceError(last_line)
    if code == os.EX_DATAERR:
        raise ArtifactError(last_line)
    if code:
        cause = f"was killed by signal {-code}" if code < 0 else f"exited with {code}"
        raise ArtifactError(f"the installer {cause}; `swarmd logs` may have details")


async def _read_progress(output: asyncio.StreamReader) -> bytes:
    try:
        async with time_limit(_SILENCE_SECONDS):
            return await output.readline()
    except TimeoutError as error:
        raise ArtifactError(f"the installer made no progress for {_SILENCE_SECONDS:g} s") from error
