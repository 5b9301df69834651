"""Temporary directories have room for an upload, but never fill the node's memory."""

import pytest

from workers.agent.executors.supervisor.temporary_sizes import Pool, mount_options

MEMORY = 256 << 20
PATHS = ("/tmp", "/var/tmp", "/dev/shm")


@pytest.mark.parametrize("writers", [1, 2, 10])
def test_full_directories_leave_memory_and_room_for_a_neighbour(writers):
    own = 0
    for _ in range(100):
        pool = Pool(MEMORY - writers * own, writers * own, 0, writers + 1)
        own += pool.room(own)
        assert writers * own + pool.room() <= MEMORY * 2 / 3
    assert own == pytest.approx(MEMORY * 2 / 3 / (writers + 2))
    assert pool.room() > 2 << 20


@pytest.mark.parametrize("tasks", [1, 5, 30])
@pytest.mark.parametrize("written", [0, 50 << 20, 100 << 20])
def test_upload_fits_with_a_third_of_a_gibibyte_available(tasks, written):
    pool = Pool((340 << 20) - written, written, 0, tasks)
    assert written + pool.rooms(written, PATHS, writers=int(written > 0))["/tmp"] > 110 << 20


@pytest.mark.parametrize("writers", [1, 2, 10])
def test_writers_share_the_room_for_uploads(writers):
    own = 0
    for _ in range(100):
        pool = Pool(MEMORY - writers * own, writers * own, 0, writers + 1)
        own += sum(pool.rooms(own, PATHS, writers).values())
        assert writers * own <= MEMORY * 2 / 3
    assert pool.rooms(0, PATHS, writers=0)["/tmp"] > 2 << 20


@pytest.mark.parametrize("writers", [2, 6])
def test_offers_to_writers_leave_half_of_the_free_space(writers):
    pool = Pool(MEMORY, 0, 0, tasks=20)
    assert writers * sum(pool.rooms(0, PATHS, writers).values()) <= pool.free_bytes / 2


@pytest.mark.parametrize("used", [MEMORY * 2 // 3, MEMORY * 3 // 4])
def test_tmp_stays_usable_after_others_have_used_up_the_pool(used):
    rooms = Pool(MEMORY - used, used, 0, tasks=7).rooms(0, PATHS, writers=0)
    sizes = [mount_options(path, room).split(",")[0] for path, room in rooms.items()]
    assert [f"size={mebibytes << 20}" for mebibytes in (4, 1, 1)] == sizes


def test_tasks_that_have_not_started_share_the_pool():
    reserved = 0
    for tasks in range(1, 200):
        reserved += Pool(MEMORY, 0, reserved, tasks).room()
    assert reserved <= MEMORY * 2 / 3
