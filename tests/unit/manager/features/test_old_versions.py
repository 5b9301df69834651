"""Tests for the removal of unused config versions."""

import asyncio
from random import Random

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.features.old_versions import MIN_AGE_SECONDS, VersionCollector, find_unused

State = api.TaskState


def config(name: str, of: str = "") -> api.Config:
    labels = {"swarmd.version-of": of} if of else {}
    return api.Config(id=name, spec={"annotations": {"name": name, "labels": labels}})


def spec_using(name: str) -> api.TaskSpec:
    container = builders.container()
    container.configs.add(config_id=name, config_name=name)
    return api.TaskSpec(container=container)


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as store:
        names = ("site.2", "site.3", "site.4", "site.5", "site.6")
        await store_helpers.add(store, config("site"), *[config(name, of="site") for name in names])
        yield store


def names(store: Store, age: float = MIN_AGE_SECONDS + 1) -> list[str]:
    tx = store.view()
    created_at = times.seconds(tx.configs.find()[0].meta.created_at)
    return sorted(version.id for version in find_unused(tx, "config", created_at + age))


async def test_first_latest_and_recent_versions_are_kept(store):
    assert ["site.2", "site.3", "site.4", "site.5"] == names(store)
    assert [] == names(store, 10)


async def test_referenced_and_rollback_versions_are_kept(store):
    service = builders.service(task_spec=spec_using("site.5"))
    service.previous_spec.task.CopyFrom(spec_using("site.4"))
    running = builders.task(spec=spec_using("site.3"), state=State.RUNNING)
    finished = builders.task(spec=spec_using("site.2"), state=State.SHUTDOWN)
    await store_helpers.add(store, service, running, finished)
    assert ["site.2"] == names(store)


async def collect(store: Store) -> None:
    clock = FakeClock()
    running = asyncio.create_task(VersionCollector(store, clock, Random(0)).run())
    await clock.wait_sleepers()
    clock.advance(seconds=MIN_AGE_SECONDS + 1)
    await clock.wait_sleepers()
    running.cancel()


async def test_unused_versions_are_deleted_in_several_batches(store):
    for number in range(7, 251):
        await store_helpers.add(store, config(f"site.{number}", of="site"))
    await collect(store)
    assert {"site", "site.250"} == {version.id for version in store.view().configs.find()}


async def test_failed_deletion_is_not_logged_as_removed(store, caplog):
    caplog.set_level("INFO", "workers.manager.features.old_versions")
    store.retire()
    await collect(store)
    assert ["failed to remove unused versions"] == caplog.messages
