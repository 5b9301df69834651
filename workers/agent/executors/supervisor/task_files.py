"""Provide a host process with its artifact and its data directory.

The setup command runs as a separate supervisord program with the task's user, limits and log
files. It therefore leaves no processes behind, and its output is the start of the task's log.
"""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.common.concurrency import OwnedTasks, cancel_and_wait, time_limit, wait_any
from swarmd.features.artifacts.limits import ArtifactError
from swarmd.rules.releases import artifacts
from swarmd.rules.releases.artifact_sources import is_inner_directory
from swarmd.rules.releases.artifacts import Release
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.system.processes.host_memory import available_bytes
from workers.agent.artifacts.cache import ArtifactCache, Request
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import GoneError, InProgressError, RejectedError, TemporaryError
from workers.agent.executors.path_calls import TaskCalls
from workers.agent.executors.supervisor import sandbox
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.messages import Limits, ProgramSettings, ProgramStatus
from workers.agent.executors.supervisor.task_data import TaskData

ARTIFACT_VARIABLE: Final = "ARTIFACT_DIRECTORY"
DATA_VARIABLE: Final = "DATA_DIRECTORY"
_REPORT_SECONDS: Final = 4.0
_SHELL: Final = "/bin/sh"
_SETUP_MARKER: Final = "setup-started"

WriteCredentials = Callable[[], Awaitable[None]]
_Expand = Callable[[api.Task, int], api.ContainerSpec]


def for_task(
    task: api.Task, dependencies: Dependencies, link: Link, calls: TaskCalls
) -> "TaskFiles | None":
    """Return the task's files, or None if it has neither an artifact nor a data directory."""
    if options.of_task(task).artifact is None and not replica_data.used_by(task):
        return None
    return TaskFiles(task, dependencies, link, calls)


class TaskFiles:
    """One task's view of the artifact cache and the data directories."""

    def __init__(
        self, task: api.Task, dependencies: Dependencies, link: Link, calls: TaskCalls
    ) -> None:
        assert dependencies.artifacts is not None
        self._cache: ArtifactCache = dependencies.artifacts
        self._task = task
        self._secrets = dependencies.secrets
        self._link = link
        self._calls = calls
        self._release = artifacts.of_task(task)
        self._data = TaskData(task, self._cache.dirs) if replica_data.used_by(task) else None
        self._tasks = OwnedTasks()
        self._installation: asyncio.Task[None] | None = None

    @property
    def release_path(self) -> str:
        return str(self._cache.directory(self._release)) if self._release else ""

    @property
    def data_path(self) -> str:
        return str(self._data.directory.path) if self._data else ""

    def wrap(self, expand: _Expand) -> _Expand:
        """Extend a template expansion to add the directories and hide the download credentials."""
        return lambda task, port: self._apply(expand(task, port))

    def _apply(self, spec: api.ContainerSpec) -> api.ContainerSpec:
        container = api.ContainerSpec()
        container.CopyFrom(spec)
        if self._release is not None:
            directory = str(self._code_directory(self._release))
            if not container.dir.startswith("/"):
                container.dir = str(Path(directory, container.dir))
            container.env.insert(0, f"{ARTIFACT_VARIABLE}={directory}")
            artifacts.remove_secret_reference(container)
        if self._data is not None:
            container.env.insert(0, f"{DATA_VARIABLE}={self.data_path}")
        return container

    def setup_inputs(self, container: api.ContainerSpec) -> api.ContainerSpec | None:
        """Return a spec with only the named inputs of the setup command, or None if it has none."""
        if self._release is None or (inputs := self._release.inputs) is None:
            return None
        variables = [(ARTIFACT_VARIABLE, self._code_directory(self._release)), *inputs.variables]
        targets = dict(inputs.files)
        return api.ContainerSpec(
            env=[f"{name}={value}" for name, value in variables],
            secrets=[secret for secret in container.secrets if secret.file.name in targets],
            configs=[config for config in container.configs if config.file.name in targets],
        )

    async def prepare(self, settings: ProgramSettings, write_credentials: WriteCredentials) -> None:
        """Create the directories, or raise RejectedError.

        A long installation continues in the background. Until it ends, each call raises
        InProgressError after a few seconds.
        """
        release = self._release
        if self._data is not None:
            self._data.owner = settings.uid, settings.gid
        try:
            if self._installation is None:
                await self._calls.run(self._make_directories)
            if release is not None:
                await self._wait_installed(release, settings, write_credentials)
        except ArtifactError as error:
            raise RejectedError(f"artifact: {error}") from error

    async def check_data(self) -> None:
        """Check the data directory again, just before the start."""
        if self._data is not None:
            await self._calls.run(lambda: self._make_directories(is_starting=True))

    async def close(self) -> None:
        """Stop this task's installation. Another task that needs the release starts it again."""
        installation, self._installation = self._installation, None
        if installation is not None:
            await cancel_and_wait(installation)
        if self._release is not None and self._release.writable:
            self._cache.request_sweep()

    async def stop(self) -> None:
        """Stop the installation, including a setup command that an earlier agent started."""
        await self.close()
        if self._release is not None:
            status = await self._link.status(_setup_id(self._release))
            if status is not None and status.namespec.endswith(self._task.id):
                await self._stop_setup(self._release)
            self._cache.request_sweep()

    def _code_directory(self, release: Release) -> Path:
        return self._cache.directory(release) / release.source.directory

    def _make_directories(self, *, is_starting: bool = False) -> None:
        try:
            self._cache.dirs.make()
            if self._data is not None:
                self._data.provide(is_starting=is_starting)
        except OSError as error:
            field = "artifact" if self._release else "data-directory"
            path = str(error.filename or self._cache.dirs.root)
            raise RejectedError(f"{field}: cannot use {path}: {error.strerror or error}") from error

    def _is_installed(self, release: Release, settings: ProgramSettings) -> bool:
        return self._cache.is_installed(release, settings.uid, settings.gid)

    def _is_ready(self, release: Release, settings: ProgramSettings) -> bool:
        if not self._is_installed(release, settings):
            return False
        return not (self._needs_unsealing(release) or (release.writable and settings.path_rules))

    def _needs_unsealing(self, release: Release) -> bool:
        is_read_only = artifacts.is_read_only(options.of_task(self._task))
        return not is_read_only and self._cache.is_sealed(release)

    async def _wait_installed(
        self, release: Release, settings: ProgramSettings, write_credentials: WriteCredentials
    ) -> None:
        if self._installation is None and not self._is_ready(release, settings):
            work = self._install(release, settings, write_credentials)
            self._installation = self._tasks.start(work)
        if (installation := self._installation) is not None:
            if not await wait_any([installation], _REPORT_SECONDS):
                progress = self._cache.progress(release)
                if release.writable and self._cache.is_installed(
                    release, settings.uid, settings.gid
                ):
                    progress = "copying the writable directories"
                raise InProgressError(f"artifact {release.source.name}: {progress}")
            self._installation = None
            installation.result()
        self._check_code_directory(release)
        if is_inner_directory(inner := self._task.spec.container.dir) and "{{" not in inner:
            self._check_code_directory(release, inner)  # the setup command may have created it

    async def _install(
        self, release: Release, settings: ProgramSettings, write_credentials: WriteCredentials
    ) -> None:
        owner = (settings.uid, settings.gid) if os.getuid() == 0 else (os.getuid(), -1)
        if not self._is_installed(release, settings):
            reference = artifacts.secret_reference(self._task.spec.container)
            request = Request(
                release,
                self._task.id,
                owner,
                self._secrets[reference.secret_id].spec.data if reference else None,
                stop_setup=partial(self._stop_setup, release),
                run_setup=partial(self._run_setup, release, settings, write_credentials),
                setup_limits=self._setup_limits(settings),
                seals=options.of_task(self._task).artifact_read_only and not settings.path_rules,
            )
            await self._cache.install(request)
        if self._needs_unsealing(release):
            await self._cache.unseal(release, owner)
        if release.writable and settings.path_rules:
            self._check_code_directory(release)
            await self._cache.copy_writable(release, self._task.id, owner)

    def _check_code_directory(self, release: Release, inner: str = "") -> None:
        if not (self._code_directory(release) / inner).is_dir():
            source = release.source
            raise ArtifactError(f"{source.name} has no directory {Path(source.directory, inner)}")

    def _setup_limits(self, settings: ProgramSettings) -> Limits:
        """Return the build's limits. It has no process limit: compilers run in parallel."""
        values, limits = options.of_task(self._task), settings.limits
        cpus, memory = values.artifact_setup_cpus, values.artifact_setup_memory
        return Limits(
            cpus=limits.cpus if cpus is None else cpus,
            memory_bytes=limits.memory_bytes if memory is None else memory,
        )

    async def _run_setup(
        self, release: Release, settings: ProgramSettings, write_credentials: WriteCredentials
    ) -> None:
        self._check_code_directory(release)
        limits = self._setup_limits(settings)
        setup = _setup_settings(settings, release, self._code_directory(release), limits)
        rules = sandbox.for_setup(setup.path_rules, self.release_path, available_bytes())
        setup = replace(setup, path_rules=rules)
        timeout = options.of_task(self._task).artifact_setup_timeout
        await asyncio.to_thread(Path(setup.started_mark).unlink, missing_ok=True)
        await write_credentials()
        await self._link.add(setup)
        await (await self._link.wait_connected()).start(setup.id)
        try:
            async with time_limit(timeout or None):
                failure = _describe_failure(await self._link.wait(setup.id, _has_ended), limits)
        except TimeoutError:
            failure = f"timed out after {timeout:g} s; raise --artifact-setup-timeout"
            if limits.cpus:
                failure += f", or --artifact-setup-cpus from {limits.cpus:g}"
        except GoneError as error:
            raise TemporaryError("supervisord exited during the artifact's setup") from error
        await self._stop_setup(release)
        if failure:
            raise ArtifactError(TaskCondition.SETUP_FAILED.text(failure).removeprefix("artifact: "))

    async def _stop_setup(self, release: Release) -> None:
        setup_id = _setup_id(release)
        if await self._link.status(setup_id) is not None:
            with contextlib.suppress(GoneError):
                await (await self._link.wait_connected()).kill(setup_id)
                await self._link.wait(setup_id, _has_ended)
            await self._link.release_id(setup_id)


def _setup_id(release: Release) -> str:
    return f"setup-{release.name}"


def _has_ended(status: ProgramStatus) -> bool:
    return status.ended


def _setup_settings(
    task: ProgramSettings, release: Release, directory: Path, limits: Limits
) -> ProgramSettings:
    """Derive the setup program from the task's."""
    return replace(
        task,
        id=_setup_id(release),
        name=f"setup.{task.id}",
        file=_SHELL,
        argv=[_SHELL, "-c", release.setup],
        directory=str(directory),
        started_mark=str(Path(task.started_mark).with_name(_SETUP_MARKER)),
        stdin_open=False,
        limits=limits,
        runtime_directories=[],
        notify=False,
        notify_timeout=0.0,
        wait_for_children=False,
        stop_command="",
    )


def _describe_failure(status: ProgramStatus, limits: Limits) -> str:
    if status.failure:
        return f"cannot start: {status.failure}"
    # Even with exit code 0: a shell continues after one of its commands is killed.
    if status.out_of_memory == "host":
        return "was killed because the host ran out of memory; free some, or build elsewhere"
    if status.out_of_memory:
        return (
            f"ran out of memory at its limit of {limits.memory_bytes / (1 << 20):g} MiB; raise"
            " --artifact-setup-memory"
        )
    if status.signal:
        return f"was killed by signal {status.signal}"
    if status.state == "STOPPED":
        return "was stopped through supervisord"
    return f"exited with {status.exit_code}" if status.exit_code else ""
