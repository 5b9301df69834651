"""Tests for write restrictions as the store approaches its quota."""

import pytest

from swarmd import api
from swarmd.errors import ResourceExhaustedError
from swarmd.store import Store
from swarmd.store.memory import MemoryBackend
from swarmd.store.quota import UNLIMITED, QuotaLevel, QuotaUsage, format_alarm
from tests.fakes.clock import FakeClock
from tests.support.objects import builders

GIB = 1 << 30
NEARLY_FULL = QuotaUsage(quota=100 * GIB).with_used(92 * GIB)
FULL = QuotaUsage(quota=100 * GIB).with_used(101 * GIB)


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
def test_level_thresholds(used: int, level: QuotaLevel):
    assert level is QuotaUsage(quota=1_000).with_used(used).level


def test_unlimited_quota_is_always_ok():
    assert QuotaLevel.OK is UNLIMITED.with_used(1 << 50).level
    assert UNLIMITED is UNLIMITED.with_added(1 << 50)


def test_level_has_hysteresis():
    usage = QuotaUsage(quota=1_000)
    levels = [(usage := usage.with_used(used)).level for used in (900, 880, 870, 869, 890, 900)]
    nearly_full, ok = QuotaLevel.NEARLY_FULL, QuotaLevel.OK
    assert [nearly_full, nearly_full, nearly_full, ok, ok, nearly_full] == levels


def test_writes_since_last_measurement_are_counted():
    assert QuotaLevel.NEARLY_FULL is QuotaUsage(quota=1_000).with_used(500).with_added(400).level


def test_message_includes_usage_and_advice():
    message = QuotaUsage(quota=64 << 20).with_used(60 << 20).message
    assert "60.0 MiB of its 64.0 MiB" in message
    assert "remove unused services, configs or secrets" in message
    assert "--quota-backend-bytes" in message
    assert "" == QuotaUsage(quota=1_000).with_used(10).message


def test_alarm_covers_every_usage_at_which_changes_are_rejected():
    """The manager's estimate can pass a threshold that etcd's measurement never reaches."""
    for used in range(1_100):
        usage = QuotaUsage(quota=1_000).with_added(1_000).with_used(used)
        expected = usage.message.replace("are rejected", "can be rejected")
        assert expected == format_alarm(used, 1_000)
    assert "" == format_alarm(869, 1_000)
    assert "changes that need more space can be rejected" in format_alarm(870, 1_000)


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


def create(obj):
    return lambda tx: _table(tx, obj).create(obj)


def update(obj, change):
    def run(tx):
        copy = _table(tx, obj).copy(obj.id)
        change(copy)
        _table(tx, obj).update(copy)

    return run


def _table(tx, obj):
    return getattr(tx, f"{type(obj).__name__.lower()}s")


async def is_rejected(store: Store, change) -> bool:
    try:
        await store.update(change)
    except ResourceExhaustedError:
        return True
    return False


async def test_nearly_full_rejects_new_user_objects(store: Store):
    store.quota_usage = NEARLY_FULL
    objects = [builders.service(), builders.network(), builders.secret(), builders.config()]
    assert [True] * 4 == [await is_rejected(store, create(obj)) for obj in objects]
    assert 0 == store.version


async def test_nearly_full_rejects_growth(store: Store):
    service, config = builders.service(replicas=2), builders.config()
    for obj in (service, config):
        await store.update(create(obj))
    store.quota_usage = NEARLY_FULL

    def label(obj) -> None:
        obj.spec.annotations.labels["more"] = "words"

    def scale_up(obj) -> None:
        obj.spec.replicated.replicas = 3

    def scale_down(obj) -> None:
        obj.spec.replicated.replicas = 1

    assert await is_rejected(store, update(service, label))
    assert await is_rejected(store, update(config, label))
    assert await is_rejected(store, update(service, scale_up))
    assert not await is_rejected(store, update(service, scale_down))


async def test_nearly_full_allows_rollback(store: Store):
    previous = builders.service(labels={"many": "words, and more of them"})
    current = builders.service()
    current.previous_spec.CopyFrom(previous.spec)
    await store.update(create(current))
    store.quota_usage = NEARLY_FULL

    def roll_back(obj) -> None:
        obj.spec.CopyFrom(obj.previous_spec)
        obj.ClearField("previous_spec")

    assert not await is_rejected(store, update(current, roll_back))


async def test_nearly_full_allows_tasks_nodes_and_deletions(store: Store):
    task, config = builders.task(), builders.config()
    await store.update(create(task))
    await store.update(create(config))
    store.quota_usage = NEARLY_FULL

    def set_message(obj) -> None:
        obj.status.message = "a long story " * 20

    assert not await is_rejected(store, update(task, set_message))
    assert not await is_rejected(store, create(builders.task()))
    assert not await is_rejected(store, create(builders.node()))
    assert not await is_rejected(store, lambda tx: tx.configs.delete(config.id))


async def test_full_rejects_new_tasks_but_allows_updates(store: Store):
    task = builders.task()
    await store.update(create(task))
    store.quota_usage = FULL

    def fail(obj) -> None:
        obj.status.state = api.TaskState.FAILED
        obj.status.err = "exit status 1"

    assert await is_rejected(store, create(builders.task()))
    assert not await is_rejected(store, update(task, fail))
    assert not await is_rejected(store, lambda tx: tx.tasks.delete(task.id))


async def test_rejection_does_not_affect_rest_of_batch(store: Store):
    task = builders.task()
    store.quota_usage = NEARLY_FULL
    rejected, accepted = await store.batch([create(builders.config()), create(task)])
    assert isinstance(rejected, ResourceExhaustedError)
    assert task.id == accepted.id
