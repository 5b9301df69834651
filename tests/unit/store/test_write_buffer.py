"""A single manager's store while its disk refuses or delays writes."""

import asyncio
import contextlib
import shutil

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import SystemClock
from swarmd.errors import ResourceExhaustedError
from swarmd.security.encryption import RecordCipher
from swarmd.store import SqliteBackend, Store
from swarmd.store.write_buffer import WriteBuffer
from tests.support.objects import builders, job_runs
from tests.support.objects.store_helpers import add, edit


class Disk:
    """The files of a store, and a switch for its commits."""

    def __init__(self, directory):
        self.path, self.spill = directory / "swarm.db", directory / "unsaved.db"
        self.is_full = False
        self.responds = asyncio.Event()
        self.responds.set()
        self.is_well = asyncio.Event()

    @contextlib.asynccontextmanager
    async def store(self):
        backend = SqliteBackend(self.path, RecordCipher(b"1" * 32, self.path))
        real_commit = backend.commit

        async def commit(version, rows):
            await self.responds.wait()
            if self.is_full:
                raise ResourceExhaustedError("the disk is full")
            await real_commit(version, rows)

        backend.commit = commit
        buffer = WriteBuffer(backend, self.spill, SystemClock(), self._on_problem)
        async with Store(backend, SystemClock(), buffer) as store:
            yield store

    def _on_problem(self, problem):
        self.is_well.clear() if problem else self.is_well.set()


@pytest.fixture
def disk(tmp_path):
    return Disk(tmp_path)


@pytest.fixture
async def service(disk):
    service = builders.service(replicas=2)
    async with disk.store() as store:
        await add(store, service)
    return service


def scale(service):
    service.spec.replicated.replicas = 0


def restart(service):
    service.spec.task.force_update += 1


def deploy(service):
    service.spec.task.container.image = "other"


@pytest.mark.parametrize("change", [scale, restart])
async def test_accepted_change_survives_a_crash_and_is_saved_later(disk, service, change):
    disk.is_full = True
    async with disk.store() as store:
        await edit(store, service, change)
        expected = store.view().services.get(service.id)
    async with disk.store() as store:
        assert expected == store.view().services.get(service.id)
        await add(store, builders.task(service=service))
        disk.is_full = False
        await disk.is_well.wait()
    assert not disk.spill.exists()
    async with disk.store() as store:
        assert expected == store.view().services.get(service.id)
        assert 1 == len(store.view().tasks)


@pytest.mark.parametrize("is_first_failure", [True, False])
async def test_refused_change_is_never_saved(disk, service, is_first_failure):
    async with disk.store() as store:
        before = store.view().services.get(service.id)
        disk.is_full = True
        if not is_first_failure:
            await add(store, builders.task(service=service))
        with pytest.raises(ResourceExhaustedError, match="nothing was changed: the disk is full"):
            await edit(store, service, deploy)
        with pytest.raises(ResourceExhaustedError):
            await add(store, builders.secret())
        disk.is_full = False
        await add(store, builders.config())
    async with disk.store() as store:
        view = store.view()
        assert (before, 0, 1) == (
            view.services.get(service.id),
            len(view.secrets),
            len(view.configs),
        )


async def test_node_cannot_join_while_the_disk_fails(disk):
    async with disk.store() as store:
        disk.is_full = True
        with pytest.raises(ResourceExhaustedError):
            await add(store, builders.node(role=api.NodeRole.WORKER))


async def test_status_does_not_wait_for_a_stalled_disk(disk, service):
    async with disk.store() as store:
        disk.responds.clear()
        await add(store, builders.task(service=service))
        assert disk.spill.exists()
        creation = asyncio.create_task(add(store, builders.secret()))
        disk.responds.set()
        await creation
    async with disk.store() as store:
        assert (1, 1) == (len(store.view().tasks), len(store.view().secrets))


async def test_operation_waits_for_a_slow_disk(disk, service):
    async with disk.store() as store:
        disk.responds.clear()
        await add(store, builders.task(service=service))
        asyncio.get_running_loop().call_later(0.1, disk.responds.set)
        await add(store, Deployment(id="stop"))
        assert disk.responds.is_set()


async def test_unsaved_changes_are_encrypted(disk, service):
    task = builders.task(service=service)
    task.status.message = "a message in plain text"
    async with disk.store() as store:
        disk.is_full = True
        await add(store, task)
        assert b"plain text" not in disk.spill.read_bytes()


async def test_unsaved_changes_are_not_applied_to_an_older_file(disk, service, tmp_path):
    shutil.copy(disk.path, tmp_path / "backup")
    async with disk.store() as store:
        await edit(store, service, deploy)
        disk.is_full = True
        await store.update(lambda tx: tx.services.delete(service.id))
    disk.is_full = False
    for path in tmp_path.glob("swarm.db-*"):
        path.unlink()
    shutil.copy(tmp_path / "backup", disk.path)
    async with disk.store() as store:
        assert service.spec == store.view().services.get(service.id).spec


async def test_scheduled_run_does_not_start_unless_it_is_saved(disk):
    job = builders.service(labels={"swarmd.cron": "@daily"})
    job.spec.replicated_job.total_completions = 1
    async with disk.store() as store:
        await add(store, job)
        disk.is_full = True
        with pytest.raises(ResourceExhaustedError, match="nothing was changed"):
            await edit(store, job, job_runs.begin)


async def test_task_that_runs_once_waits_for_a_slow_disk(disk, service):
    task = builders.task(service, state=api.TaskState.NEW)
    TaskLabel.RUNS_ONCE.write(task, True)
    async with disk.store() as store:
        disk.responds.clear()
        await add(store, builders.task(service))  # returns once the disk counts as slow
        creation = asyncio.create_task(add(store, task))
        await asyncio.wait([creation], timeout=0.2)
        assert store.view().tasks.get(task.id) is None
        disk.responds.set()
        await creation
