"""The agent's lease files, and the start of the guard process."""

import asyncio
import fcntl
import os
from types import SimpleNamespace

import pytest

from swarmd.api import tasks
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import on_disk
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
    on_disk(lambda: None).result()
    return lease_file.read(lease_file.path_of(directory, task.id))


@pytest.mark.parametrize("image", ["host", "nginx"])
def test_lease_file_has_the_terms_and_an_older_release_finds_it_on_disk(state, client, image):
    for task in (leased_task(), leased_task()):
        task.spec.container.image = image
        client.add(task, 1.0)
        container = "" if image == "host" else tasks.name(task)
        terms = lease_file.Terms(task.id, 30, 10, "unix:///engine", container)
        assert (terms, terms) == (
            terms_in(state.volatile.leases, task),
            terms_in(state.leases, task),
        )


def test_lease_of_an_older_release_is_continued_in_place(state, client):
    task = leased_task()
    assert client.deadline(task.id) is None
    state.leases.mkdir()
    old = lease_file.path_of(state.leases, task.id)
    lease_file.write(old, terms := lease_file.Terms(task.id, 30, 10, "", ""), 1.0)
    assert 1.0 == client.deadline(task.id)
    client.extend(task.id, 2.0)
    assert 2.0 == lease_file.get_deadline(old, terms)


def test_current_lease_takes_precedence_over_a_file_on_disk(state, client):
    client.add(task := leased_task(), 2.0)
    terms = terms_in(state.leases, task)
    lease_file.write(lease_file.path_of(state.leases, task.id), terms, 1.0)
    assert 2.0 == client.deadline(task.id)


def test_link_to_a_lease_that_is_gone_is_not_followed_back(state, client):
    client.add(task := leased_task(), 1.0)
    terms_in(state.leases, task)
    (path := lease_file.path_of(state.volatile.leases, task.id)).unlink()
    assert (None, False) == (client.deadline(task.id), path.is_symlink())


def test_removal_deletes_the_file_and_its_link(state, client):
    client.add(task := leased_task(), 1.0)
    assert terms_in(state.leases, task)
    for _ in range(2):
        client.remove(task.id)
    on_disk(lambda: None).result()
    assert ([], []) == (list(state.leases.iterdir()), list(state.volatile.leases.iterdir()))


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
