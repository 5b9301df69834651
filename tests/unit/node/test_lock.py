"""The state directory lock."""

import asyncio
import fcntl
import os

import pytest

from swarmd.errors import CannotBootError
from swarmd.node.lock import (
    ORPHAN_SECONDS,
    OWNER_SECONDS,
    OrphansError,
    StateDirInUseError,
    hold_lock,
    wait_lost,
)
from tests.fakes.child import until
from tests.fakes.clock import FakeClock
from tests.support.faults.disks import tmpfs_mounts

UNUSED_PID = 2**22 + 1  # beyond the largest process id


@pytest.fixture
def path(tmp_path):
    return tmp_path / "swarmd.lock"


@pytest.fixture
def holder(path):
    """Hold the lock through a separate open file description, as another process would."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    yield descriptor
    os.close(descriptor)


async def acquire(path, clock, unless=None):
    async with hold_lock(path, clock, unless or asyncio.Event()) as descriptor:
        return descriptor


async def advance(clock, seconds, acquiring):
    """Advance the clock by `seconds`, or until the task finishes."""
    end = clock.monotonic() + seconds
    while clock.monotonic() < end and not acquiring.done():
        await until(lambda: clock.sleepers or acquiring.done())
        clock.advance(seconds=0.125)
        await asyncio.sleep(0)


async def test_lock_file_contains_the_pid(path):
    async with hold_lock(path, FakeClock(), asyncio.Event()):
        assert f"{os.getpid()}\n" == path.read_text()


async def test_released_lock_can_be_acquired(path):
    await acquire(path, FakeClock())
    assert isinstance(await acquire(path, FakeClock()), int)


async def test_previous_pid_is_truncated(path):
    path.write_text("99999999999\n")
    await acquire(path, FakeClock())
    assert f"{os.getpid()}\n" == path.read_text()


async def test_timeout_names_the_running_owner(path, holder):
    os.write(holder, f"{os.getpid()}\n".encode())
    clock = FakeClock()
    acquiring = asyncio.create_task(acquire(path, clock))
    await advance(clock, OWNER_SECONDS + 1, acquiring)
    with pytest.raises(StateDirInUseError, match=f"in use by another swarmd, pid {os.getpid()}"):
        await acquiring


async def test_orphans_get_a_longer_timeout(path, holder):
    os.write(holder, f"{UNUSED_PID}\n".encode())
    clock = FakeClock()
    acquiring = asyncio.create_task(acquire(path, clock))
    await advance(clock, OWNER_SECONDS + 1, acquiring)
    assert not acquiring.done()
    await advance(clock, ORPHAN_SECONDS, acquiring)
    with pytest.raises(OrphansError, match=f"a killed swarmd, pid {UNUSED_PID}"):
        await acquiring


async def test_waiter_acquires_the_lock_on_release(path, holder):
    clock = FakeClock()
    acquiring = asyncio.create_task(acquire(path, clock))
    await advance(clock, 1, acquiring)
    fcntl.flock(holder, fcntl.LOCK_UN)
    clock.advance(seconds=0.1)
    assert isinstance(await acquiring, int)


async def test_cancelled_wait_yields_none(path, holder):
    clock, unless = FakeClock(), asyncio.Event()
    acquiring = asyncio.create_task(acquire(path, clock, unless))
    await clock.wait_sleepers()
    unless.set()
    clock.advance(seconds=0.1)
    assert None is await acquiring


async def test_open_error_names_the_lock_file(path):
    path.mkdir()
    with pytest.raises(CannotBootError, match=r"swarmd\.lock"):
        await acquire(path, FakeClock())


async def test_inherited_descriptor_keeps_the_lock(path):
    """The lock is released only when the last descriptor that shares it is closed."""
    async with hold_lock(path, FakeClock(), asyncio.Event()) as descriptor:
        inherited = os.dup(descriptor)
    clock = FakeClock()
    acquiring = asyncio.create_task(acquire(path, clock))
    await clock.wait_sleepers()
    os.close(inherited)
    clock.advance(seconds=0.1)
    await until(acquiring.done)
    assert isinstance(acquiring.result(), int)


async def test_replaced_lock_file_is_detected(tmp_path):
    path, clock = tmp_path / "lock", FakeClock()
    async with hold_lock(path, clock, asyncio.Event()) as lock:
        waiting = asyncio.create_task(wait_lost(lock, path, clock))
        await clock.wait_sleepers()
        path.rename(tmp_path / "aside")
        path.touch()
        await waiting


@pytest.mark.parametrize("change", ["remove", "move ancestor", "mount"])
async def test_lost_directory_is_detected_without_polling(change):
    with tmpfs_mounts() as mount:
        root, clock = mount("size=1m"), FakeClock()
        path = root / "var" / "state" / "lock"
        path.parent.mkdir(parents=True)
        async with hold_lock(path, clock, asyncio.Event()) as lock:
            waiting = asyncio.create_task(wait_lost(lock, path, clock))
            await clock.wait_sleepers()
            command = {
                "remove": ("rm", "-r", path.parent),
                "move ancestor": ("mv", root / "var", root / "old"),
                "mount": ("mount", "-t", "tmpfs", "tmpfs", path.parent),
            }[change]
            assert 0 == await (await asyncio.create_subprocess_exec(*command)).wait()
            await waiting
