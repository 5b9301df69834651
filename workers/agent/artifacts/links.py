"""Maintain a stable path to the release of each service that runs on this node.

    current/<service>    a relative link to the working directory of a release

A link moves only when a task has shown that its release works. It is removed when the node stops
running the service, because the node would not learn of the next release. The links themselves are
the only stored state. They are read and replaced, but never followed.
"""

import asyncio
import contextlib
import os
import re
from collections.abc import AsyncIterator, Callable, Iterable
from pathlib import Path
from typing import Final, Protocol

from swarmd import api
from swarmd.api import tasks
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import health_checks
from swarmd.rules.releases import artifacts
from swarmd.rules.releases.artifacts import Release
from swarmd.rules.settings import options
from swarmd.state.artifact_dirs import ArtifactDirs, make_traversable
from swarmd.state.state_dir import fsync_path, remove_file
from workers.common.reconcile import Failures

log = get_logger(__name__)

MIN_UPTIME_SECONDS: Final = 1.0
"""How long a task that cannot report its readiness must run before its release counts."""
VACANCY_SECONDS: Final = 2.0
"""How long a link waits for a replacement task, which is assigned after the old one has ended."""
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
        self._linked: set[str] | None = None
        self._vacant_since: dict[str, float] = {}
        self._applied: dict[str, str] = {}  # the ID of the task that each link follows
        self._failures = Failures("update the link to a release", clock)

    async def run(self, changes: AsyncIterator[None], on_removal: Callable[[], None]) -> None:
        """Update the links after each change to the tasks, until cancelled."""
        is_in_use = await asyncio.to_thread(os.path.exists, self._dirs.current)
        seen: set[LocalTask] = set()
        async for _ in changes:
            while True:
                local_tasks, is_final = list(self._local_tasks()), True
                pause = _PAUSE_SECONDS * max(1, len(local_tasks) / _TASKS_PER_PAUSE)
                new, seen = [item for item in local_tasks if item not in seen], set(local_tasks)
                is_in_use = is_in_use or any(options.of_task(item.task).artifact for item in new)
                if is_in_use:  # Many nodes never have a release.
                    is_final = not any(map(_is_on_probation, local_tasks))
                    if await self.update():
                        on_removal()
                await self._clock.sleep(_RETRY_SECONDS if self._failures.error else pause)
                if is_final and not (self._failures.error or self._vacant_since):
                    break

    async def update(self) -> bool:
        """Point the links at the releases that work, and return whether any was removed.

        A failure is reported, and affects no task.
        """
        if self._linked is None:
            self._linked = set(await asyncio.to_thread(self.read))
        local_tasks, errors = list(self._local_tasks()), {}
        chosen, abandoned = choose(local_tasks), self._find_abandoned(self._linked, local_tasks)
        releases: dict[str, Release | None] = dict.fromkeys(abandoned) | {
            service: artifacts.of_task(task)
            for service, task in chosen.items()
            if self._applied.get(service) != task.id
        }
        for service, release in releases.items():
            try:
                await asyncio.to_thread(self._write, service, release)
            except OSError as error:
                errors[service] = f"{self._dirs.current / service}: {error.strerror or error}"
            else:
                (self._linked.add if release else self._linked.discard)(service)
        self._applied = {name: chosen[name].id for name in chosen.keys() - errors.keys()}
        if errors:
            self._failures.add("; ".join(errors.values()))
        else:
            self._failures.clear()
        return bool(abandoned - errors.keys())

    def _find_abandoned(self, linked: set[str], local_tasks: Iterable[LocalTask]) -> set[str]:
        """Return the linked services that have had no task here for a while."""
        now = self._clock.monotonic()
        present = {local.task.service_annotations.name for local in filter(_keeps, local_tasks)}
        self._vacant_since = {name: self._vacant_since.get(name, now) for name in linked - present}
        return {
            name for name, since in self._vacant_since.items() if now >= since + VACANCY_SECONDS
        }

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

    def _write(self, service: str, release: Release | None) -> None:
        link = self._dirs.current / service
        if release is None:
            if os.path.islink(link):  # noqa: PTH114 - never raises
                self._dirs.check_owner()
                remove_file(link)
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


def _keeps(local: LocalTask) -> bool:
    """Return whether a task keeps its service's link. A job's result outlasts its process."""
    is_live = local.should_run or local.status.state <= api.TaskState.RUNNING
    return _runs_own_command(local.task) and (is_live or tasks.belongs_to_job(local.task))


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
