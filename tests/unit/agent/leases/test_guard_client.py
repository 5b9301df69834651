"""The agent's lease files, and the start of the guard process."""

import asyncio
import fcntl
import os
from types import SimpleNamespace

import pytest

from swarmd.api import tasks
from swarmd.state.state_dir import StateDir
from tests.unit.agent.leases.leased_tasks import leased_task
from workers.agent.leases import lease_file
from workers.agent.leases.guard_client import GuardClient


@pytest.fixture
def state(tmp_path):
    """A state directory with a separate directory on a tmpfs."""
    disk, volatile = StateDir(tmp_path / "disk"), StateDir(tmp_path / "tmpfs")
    for directory in (disk, volatile):
        directory.leases.parent.mkdir(parents=True)
    return SimpleNamespace(leases=disk.leases, volatile=volatile)


@pytest.fixture
def client(state):
    return GuardClient(state, lambda _: "unix:///engine")


def terms_in(directory, task):
    return lease_file.read(lease_file.path_of(directory, task.id))


@pytest.mark.parametrize("image", ["host", "nginx"])
def test_lease_file_has_the_terms(state, client, image):
    for task in (leased_task(), leased_task()):
        task.spec.container.image = image
        client.add(task, 1.0)
        container = "" if image == "host" else tasks.name(task)
        terms = lease_file.Terms(task.id, 30, 10, "unix:///engine", container)
        assert terms == terms_in(state.volatile.leases, task)


def test_removal_deletes_the_file(state, client):
    client.add(task := leased_task(), 1.0)
    assert terms_in(state.volatile.leases, task)
    for _ in range(2):
        client.remove(task.id)
    assert [] == list(state.volatile.leases.iterdir())


@pytest.fixture
def starts(state, monkeypatch):
    """Record each start of a guard, and run a shell that exits with `starts.status` instead."""
    state.volatile.leases.mkdir()
    starts, start = SimpleNamespace(options=[], status=0), asyncio.create_subprocess_exec

    async def start_shell(*arguments, **options):
        starts.options.append(options)
        return await start("/bin/sh", "-c", f"exit {starts.status}", **options)

    monkeypatch.setattr(asyncio, "create_subprocess_exec", start_shell)
    return starts


async def test_guard_starts_in_its_own_session_unless_one_holds_the_lock(state, client, starts):
    with (state.volatile.leases / lease_file.LOCK_NAME).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        await client.ensure_running()
        assert [] == starts.options
    await client.ensure_running()
    (options,) = starts.options
    assert options["start_new_session"]
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(*options["pass_fds"])


async def test_guard_that_fails_to_start_is_reported(client, starts):
    starts.status = 3
    with pytest.raises(OSError, match="exited with status 3"):
        await client.ensure_running()
