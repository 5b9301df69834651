"""What is refused, and what never is, as the room for the store gets less."""

import pytest

from swarmd import api
from swarmd.errors import ResourceExhaustedError
from swarmd.store import Store
from swarmd.store.memory import MemoryBackend
from swarmd.store.quota import UNLIMITED, QuotaLevel, QuotaUsage
from tests.fakes.clock import FakeClock
from tests.support import builders

GIB = 1 << 30
SCARCE = QuotaUsage(quota=100 * GIB).with_used(92 * GIB)
SPENT = QuotaUsage(quota=100 * GIB).with_used(101 * GIB)


@pytest.mark.parametrize(
    ("used", "level"),
    [
        (0, QuotaLevel.OK),
        (899, QuotaLevel.OK),
        (900, QuotaLevel.NEARLY_FULL),
        (999, QuotaLevel.NEARLY_FULL),
        (1_000, QuotaLevel.FULL),
        (2_000, QuotaLevel.FULL),
    ],
)
def test_how_much_is_left(used: int, level: QuotaLevel):
    assert level is QuotaUsage(quota=1_000).with_used(used).level


def test_a_room_without_an_end_is_ample():
    assert QuotaLevel.OK is UNLIMITED.with_used(1 << 50).level
    assert UNLIMITED is UNLIMITED.with_added(1 << 50)


def test_it_is_ample_again_only_with_clearly_more_room_than_it_became_scarce_at():
    room = QuotaUsage(quota=1_000)
    seen = [(room := room.with_used(used)).level for used in (900, 880, 870, 869, 890, 900)]
    scarce, ample = QuotaLevel.NEARLY_FULL, QuotaLevel.OK
    assert [scarce, scarce, scarce, ample, ample, scarce] == seen


def test_what_was_written_since_it_was_measured_counts():
    assert QuotaLevel.NEARLY_FULL is QuotaUsage(quota=1_000).with_used(500).with_added(400).level


def test_the_sentence_says_what_is_wrong_and_both_ways_out():
    said = QuotaUsage(quota=64 << 20).with_used(60 << 20).message
    assert "60.0 MiB of its 64.0 MiB" in said
    assert "remove services, configs or secrets" in said
    assert "--quota-backend-bytes" in said
    assert "" == QuotaUsage(quota=1_000).with_used(10).message


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as opened:
        yield opened


def made(one):
    return lambda tx: _table(tx, one).create(one)


def changed(one, change):
    def run(tx):
        own = _table(tx, one).copy(one.id)
        change(own)
        _table(tx, one).update(own)

    return run


def _table(tx, one):
    return getattr(tx, f"{type(one).__name__.lower()}s")


async def refuses(store: Store, change) -> bool:
    try:
        await store.update(change)
    except ResourceExhaustedError:
        return True
    return False


async def test_where_room_is_scarce_users_make_nothing(store: Store):
    store.quota_usage = SCARCE
    makes = [builders.service(), builders.network(), builders.secret(), builders.config()]
    assert [True] * 4 == [await refuses(store, made(one)) for one in makes]
    assert 0 == store.version


async def test_where_room_is_scarce_what_users_have_does_not_grow(store: Store):
    service, config = builders.service(replicas=2), builders.config()
    for one in (service, config):
        await store.update(made(one))
    store.quota_usage = SCARCE

    def label(one) -> None:
        one.spec.annotations.labels["more"] = "words"

    def scale_up(one) -> None:
        one.spec.replicated.replicas = 3

    def scale_down(one) -> None:
        one.spec.replicated.replicas = 1

    assert await refuses(store, changed(service, label))
    assert await refuses(store, changed(config, label))
    assert await refuses(store, changed(service, scale_up))
    assert not await refuses(store, changed(service, scale_down))


async def test_where_room_is_scarce_a_service_goes_back_to_what_it_was(store: Store):
    was = builders.service(labels={"many": "words, and more of them"})
    now = builders.service()
    now.previous_spec.CopyFrom(was.spec)
    await store.update(made(now))
    store.quota_usage = SCARCE

    def roll_back(one) -> None:
        one.spec.CopyFrom(one.previous_spec)
        one.ClearField("previous_spec")

    assert not await refuses(store, changed(now, roll_back))


async def test_where_room_is_scarce_tasks_go_on(store: Store):
    task, config = builders.task(), builders.config()
    await store.update(made(task))
    await store.update(made(config))
    store.quota_usage = SCARCE

    def says(one) -> None:
        one.status.message = "a long story " * 20

    assert not await refuses(store, changed(task, says))
    assert not await refuses(store, made(builders.task()))
    assert not await refuses(store, made(builders.node()))
    assert not await refuses(store, lambda tx: tx.configs.delete(config.id))


async def test_where_room_is_spent_no_task_is_made_and_those_there_go_on(store: Store):
    task = builders.task()
    await store.update(made(task))
    store.quota_usage = SPENT

    def ends(one) -> None:
        one.status.state = api.TaskState.FAILED
        one.status.err = "why it did"

    assert await refuses(store, made(builders.task()))
    assert not await refuses(store, changed(task, ends))
    assert not await refuses(store, lambda tx: tx.tasks.delete(task.id))


async def test_one_refusal_leaves_the_others_of_its_batch(store: Store):
    task = builders.task()
    store.quota_usage = SCARCE
    refused, taken = await store.batch([made(builders.config()), made(task)])
    assert isinstance(refused, ResourceExhaustedError)
    assert task.id == taken.id
