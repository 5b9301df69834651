"""A task that cannot be processed, or a store that cannot commit, delays no other work."""

import pytest

from swarmd.errors import InvalidArgumentError, UnavailableError
from swarmd.store import by
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import config, job, service, version


def reject_new_tasks(cluster, monkeypatch, rejected, error):
    """Make the creation of one service's tasks raise an error. Return the attempts."""
    batch, attempts = cluster.store.batch, []

    def checked(change):
        def apply(tx):
            before = len(tx.tasks.find(by.service(rejected.id)))
            result = change(tx)
            if len(tx.tasks.find(by.service(rejected.id))) > before:
                attempts.append(cluster.clock.monotonic())
                raise error
            return result

        return apply

    monkeypatch.setattr(cluster.store, "batch", lambda changes: batch(list(map(checked, changes))))
    return attempts


@pytest.mark.usefixtures("provokes_faults")
async def test_update_that_can_never_be_stored_is_retried_slowly(cluster, monkeypatch):
    await cluster.deploy(bad := service("bad", update=config()), web := service(update=config()))
    with monkeypatch.context() as patch:
        attempts = reject_new_tasks(cluster, patch, bad, InvalidArgumentError("too large"))
        await cluster.update(bad, version("v2"))
        await cluster.update(web, version("v2"))
        assert (["v1"], ["v2"]) == (cluster.versions(bad), cluster.versions(web))
        await cluster.advance(1)
        count = len(attempts)
        await cluster.advance(3)
        assert count == len(attempts) <= 2
    await cluster.advance(10)
    assert ["v2"] == cluster.versions(bad)


@pytest.mark.parametrize(
    "built", [service(), service(replicas=None), job()], ids=["replicated", "global", "job"]
)
async def test_creation_is_retried_with_a_backoff_while_the_store_is_unavailable(
    cluster, monkeypatch, built
):
    with monkeypatch.context() as patch:
        attempts = reject_new_tasks(cluster, patch, built, UnavailableError("no quorum"))
        await cluster.deploy(built)
        await cluster.advance(3)
        assert 1 < len(attempts) < 100
    await cluster.advance(15)
    assert ["a"] == cluster.locations(built)


@pytest.mark.usefixtures("provokes_faults")
async def test_update_continues_after_a_damaged_task_is_repaired(cluster):
    web = await cluster.deploy(service(replicas=2, update=config()))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    new = cluster.desired(web)[0]
    await cluster.change(new, lambda task: task.annotations.labels.update({"swarmd.reload": "x"}))
    await cluster.change(new, lambda task: task.annotations.labels.pop("swarmd.reload"))
    await cluster.behave()
    await cluster.advance(10)
    assert ["v2", "v2"] == cluster.versions(web)
