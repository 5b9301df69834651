"""Maintain a stable path to the release of each service that runs on this node.

    current/<service>    a relative link to the working directory of a release

A link moves only when a task has shown that its release works, and otherwise stays where it is. The
links themselves are the only state. They are read and replaced, but never followed.
"""

import asyncio
import contextlib
import os
import re
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from pathlib import Path
from typing import Final, Protocol

from swarmd import api
from swarmd.api import tasks
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import health_checks
from swarmd.api.releases import artifacts
from swarmd.api.releases.artifacts import Release
from swarmd.api.settings import options
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from swarmd.state.artifact_dirs import ArtifactDirs, make_traversable
from swarmd.state.state_dir import fsync_path
from workers.common.reconcile import Failures

log = get_logger(__name__)

MIN_UPTIME_SECONDS: Final = 1.0
"""How long a task that cannot report its readiness must run before its release counts."""
_PAUSE_SECONDS: Final = 0.05  # bounds the work while many tasks change
_TASKS_PER_PAUSE: Final = 100
_RETRY_SECONDS: Final = 1.0
_SERVICE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,254}")
_TARGET: Final = re.compile(r"\.\./releases/([^/]+)")
_TEMPORARY: Final = ".new"


class LocalTask(Protocol):
    """A task that is assigned to this node; see `TaskManager`."""

    @property
    def task(self) -> api.Task: ...
    @property
    def status(self) -> api.TaskStatus: ...
    @property
    def status_age(self) -> float: ...
    @property
    def should_run(self) -> bool: ...


class CurrentLinks:
    """The links of one node."""

    def __init__(
        self, dirs: ArtifactDirs, local_tasks: Callable[[], Iterable[LocalTask]], clock: Clock
    ) -> None:
        self._dirs = dirs
        self._local_tasks = local_tasks
        self._clock = clock
        self._lock = asyncio.Lock()
        self._applied: dict[str, str] = {}  # the ID of the task that each link follows
        self._failures = Failures("update the link to a release", clock)

    async def run(self, changes: AsyncIterator[None]) -> None:
        """Update the links after each change to the tasks, until cancelled."""
        is_in_use = await asyncio.to_thread(os.path.exists, self._dirs.current)
        async for _ in changes:
            while True:
                local_tasks, is_final = list(self._local_tasks()), True
                pause = _PAUSE_SECONDS * max(1, len(local_tasks) / _TASKS_PER_PAUSE)
                is_in_use = is_in_use or any(
                    options.of_task(item.task).artifact for item in local_tasks
                )
                if is_in_use:  # Many nodes never have a release.
                    is_final = not any(map(_is_on_probation, local_tasks))
                    await self.update()
                await self._clock.sleep(_RETRY_SECONDS if self._failures.error else pause)
                if is_final and not self._failures.error:
                    break

    async def update(self) -> None:
        """Point the links at the releases that work. A failure is reported, and affects no task."""
        async with self._lock:
            chosen, errors = choose(self._local_tasks()), {}
            for service, task in chosen.items():
                try:
                    if self._applied.get(service) != task.id:
                        await asyncio.to_thread(self._write, service, artifacts.of_task(task))
                except OSError as error:
                    errors[service] = f"{self._dirs.current / service}: {error.strerror or error}"
            self._applied = {name: chosen[name].id for name in chosen.keys() - errors.keys()}
            if errors:
                self._failures.add("; ".join(errors.values()))
            else:
                self._failures.clear()

    def read(self) -> dict[str, str]:
        """Return the name of the linked release for each service."""
        linked = {}
        for path in self._dirs.current.glob("[!.]*"):
            with contextlib.suppress(OSError):
                if match := _TARGET.match(str(path.readlink())):
                    linked[path.name] = match[1]
        return linked

    def needed_releases(self) -> set[str]:
        """Return the names of the releases that are linked, or about to be."""
        chosen = filter(None, map(artifacts.of_task, choose(self._local_tasks()).values()))
        return {*self.read().values(), *(release.name for release in chosen)}

    def idle(self) -> dict[str, str]:
        """Like `read`, but only for the services that a manager has stopped or taken from here."""
        newest: dict[str, LocalTask] = {}
        active = set(choose(self._local_tasks()))
        for local in _in_order(self._local_tasks()):
            newest[local.task.service_annotations.name] = local
            if local.status.state <= api.TaskState.RUNNING:
                active.add(local.task.service_annotations.name)
        active |= {
            name for name, local in newest.items() if local.status.state != api.TaskState.SHUTDOWN
        }
        return {name: release for name, release in self.read().items() if name not in active}

    async def remove(self, obsolete: Mapping[str, str]) -> None:
        """Remove those entries of an earlier result of `idle` that are still idle."""
        async with self._lock:
            for service, _ in obsolete.items() & self.idle().items():
                await asyncio.to_thread(self._write, service, None)
                self._applied.pop(service, None)

    def _write(self, service: str, release: Release | None) -> None:
        link = self._dirs.current / service
        if release is None:
            if os.path.islink(link):  # noqa: PTH114 - never raises
                self._dirs.check_owner()
                link.unlink()
            return
        target = Path("../releases", release.name, release.source.directory)
        if link.is_symlink() and link.readlink() == target:
            return
        if not self._dirs.record(release.name).exists():
            return  # the release of a job that completed long ago
        self._dirs.check_owner()
        make_traversable(link.parent)
        temporary = link.with_name(_TEMPORARY)
        temporary.unlink(missing_ok=True)
        temporary.symlink_to(target)
        temporary.replace(link)
        fsync_path(link.parent)  # before the previous release can be deleted
        log.info("switched the current release", extra=fields(path=link, release=release.name))


def choose(local_tasks: Iterable[LocalTask]) -> dict[str, api.Task]:
    """Return each service's newest task that works, by the name of the service."""
    newest = {
        local.task.service_annotations.name: local.task
        for local in _in_order(filter(_works, local_tasks))
    }
    return {name: task for name, task in newest.items() if _SERVICE_NAME.fullmatch(name)}


def _in_order(local_tasks: Iterable[LocalTask]) -> list[LocalTask]:
    """Return the tasks that run a service's own command, oldest first."""
    return sorted(
        (local for local in local_tasks if _runs_own_command(local.task)),
        key=lambda local: (local.task.job_iteration.index, tasks.created(local.task)),
    )


def _runs_own_command(task: api.Task) -> bool:
    # Agents do not receive the label that marks a job's on-failure command.
    is_hook = tasks.belongs_to_job(task) and any(
        entry.startswith(f"{runs.FAILURE_VARIABLE}=") for entry in task.spec.container.env
    )
    return tasks.belongs_to_service(task) and not is_hook


def _works(local: LocalTask) -> bool:
    if tasks.belongs_to_job(local.task):
        return local.status.state == api.TaskState.COMPLETE
    is_running = local.status.state == api.TaskState.RUNNING
    return is_running and local.should_run and not _is_on_probation(local)


def _is_on_probation(local: LocalTask) -> bool:
    """Return whether the task is reported as running only because it has just been started."""
    if local.status_age >= MIN_UPTIME_SECONDS or local.status.state != api.TaskState.RUNNING:
        return False
    values = options.of_task(local.task)
    has_check = health_checks.has_check(local.task)
    return values.artifact is not None and not (has_check or values.notify)
