"""The revisions of a stack, and previews of deployments."""

import itertools
from functools import partial
from random import Random

import pytest

from swarmd.api.protos.revisions_pb2 import GetPreviewRequest, Revision, RevisionNote
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, SwarmError
from swarmd.rules import labels
from tests.support.objects import builders, store_helpers
from tests.unit.manager.common.history.releases import client, spec, version_of
from tests.unit.manager.control_plane import State
from workers.manager.common import cluster_settings
from workers.manager.common.history import retention, stack_history

member = partial(spec, stack="shop")
TOKENS = map(str, itertools.count())


def state(plane):
    services = stack_history.list_services(plane.store.view(), "shop")
    return {service.spec.annotations.name: version_of(service.spec.task) for service in services}


async def deploy(plane, *, docker=False, **versions):
    """Deploy and prune the stack as one client."""
    context = client(token=next(TOKENS), deploys_stack=not docker)
    for name in sorted(state(plane).keys() - versions.keys()):
        await plane.remove(name, context)
    for name, version in versions.items():
        await plane.apply(member(name, version), context)
    await plane.wait(5)


@pytest.mark.parametrize("docker", [False, True])
async def test_each_deployment_is_one_revision(plane, docker):
    await deploy(plane, docker=docker, web=1, worker=1)
    await deploy(plane, docker=docker, cache=1, web=2, search=1)
    await deploy(plane, docker=docker, cache=1, web=2, search=1)
    await deploy(plane, docker=docker, cache=2, web=2, search=1)
    assert [
        {"web": "added", "worker": "added"},
        {"cache": "added", "web": "dir", "search": "added", "worker": "removed"},
        {"cache": "dir"},
    ] == [dict(revision.changes) for revision in await plane.stack_history()]


async def test_changes_of_a_long_lived_client_are_separate_revisions(plane):
    await deploy(plane, web=1, worker=1)
    for name, version, pause in (("web", 2, 0), ("web", 3, 65), ("worker", 2, 0)):
        await plane.apply(member(name, version), client(token="portainer"))
        await plane.wait(pause)
    assert 4 == len(await plane.stack_history())


async def test_rollback_restores_added_and_removed_services(plane):
    await deploy(plane, web=1, worker=1, db=1)
    await deploy(plane, web=2, cache=1, db=1)
    db = plane.service("db")
    response = await plane.restore_stack()
    assert {"web": 1, "worker": 1, "db": 1} == state(plane)
    assert (1, ["worker"], ["web"], ["cache"]) == (
        response.number,
        *(list(names.values()) for names in (response.created, response.updated, response.removed)),
    )
    assert db == plane.service("db")
    *_, last = history = await plane.stack_history()
    assert (3, RevisionNote.STACK_ROLLBACK, 1) == (
        len(history),
        last.note.cause,
        last.note.restored,
    )
    await plane.restore_stack()
    assert {"web": 2, "cache": 1, "db": 1} == state(plane)


async def test_rollback_skips_the_automatic_rollback_of_one_service(plane):
    await deploy(plane, web=1, worker=1, cron=1)
    context = client(token="second", deploys_stack=True)
    await plane.apply(member("worker", 2), context)
    plane.missing.add(("a", "/v3"))
    rolls_back = {"failure_action": "ROLLBACK", "parallelism": 1}
    await plane.apply(member("web", 3, update=rolls_back), context)
    await plane.wait(10)
    await plane.apply(member("cron", 2), context)
    assert {"web": 1, "worker": 2, "cron": 2} == state(plane)
    await plane.restore_stack()
    assert {"web": 1, "worker": 1, "cron": 1} == state(plane)


async def test_rollback_does_not_wait_for_a_failed_dependency(plane):
    def web(version):
        result = member("web", version)
        result.annotations.labels[labels.DEPENDS_ON] = "db=healthy"
        return result

    for version in (1, 2):
        context = client(token=str(version), deploys_stack=True)
        await plane.apply(member("db", version), context)
        await plane.apply(web(version), context)
        await plane.wait(20)
    assert [2] == plane.versions()
    plane.behaviour = lambda task: (
        State.RUNNING if task.service_annotations.name == "web" else State.FAILED
    )
    await plane.restore_stack()
    assert [1] == plane.versions()


async def test_rollback_changes_nothing_if_one_service_cannot_be_restored(plane):
    published = {"ports": [{"published_port": 80, "target_port": 80, "publish_mode": "HOST"}]}
    context = client(token="first", deploys_stack=True)
    await plane.apply(member("api"), context)
    await plane.apply(member("web"), context)
    network = builders.network("back")
    await plane.create(network)
    attached = member("worker", image="app", endpoint=published)
    attached.task.networks.add(target=network.id)
    await plane.apply(attached, context)
    await deploy(plane, api=2, web=2)
    await plane.delete(network)
    with pytest.raises(FailedPreconditionError, match=f"network {network.id} was removed"):
        await plane.restore_stack()
    assert {"api": 2, "web": 2} == state(plane)


async def test_services_of_an_older_release_form_the_first_revision(plane):
    for name in ("web", "worker"):
        service = builders.service(name)
        service.spec.CopyFrom(member(name))
        await plane.create(service)
        await plane.wait(120)
    await deploy(plane, cache=1, web=2, worker=1)
    assert [{"web", "worker"}, {"cache", "web"}] == [
        set(revision.changes) for revision in await plane.stack_history()
    ]
    await plane.restore_stack()
    assert {"web": 1, "worker": 1} == state(plane)


@pytest.mark.parametrize("seed", range(3))
async def test_every_listed_revision_can_be_restored(plane, seed):
    rng, states = Random(seed), {}
    for step in range(1, 22):
        if states and rng.random() < 0.3:
            number = rng.choice(await plane.stack_history()).number
            await plane.restore_stack(number)
            assert states[number] == state(plane)
        else:
            names = rng.sample(["a", "b", "c"], rng.randint(1, 3))
            await deploy(plane, **{name: rng.choice([1, step]) for name in names})
        states[(await plane.stack_history())[-1].number] = state(plane)
    assert 10 <= len(await plane.stack_history()) <= 20
    for name in state(plane):
        await plane.remove(name)
    tx = plane.store.view()
    assert (0, 0) == (len(tx.revisions), len(tx.stack_histories))
    with pytest.raises(SwarmError, match="nothing found in stack: shop"):
        await plane.stack_history()


async def test_history_of_an_interrupted_deployment_is_collected(plane):
    await deploy(plane, web=1)
    await deploy(plane)
    for age, left in ((100, 1), (-100, 0)):
        await plane.store.update(partial(retention.delete_orphans, before=plane.clock.now() - age))
        tx = plane.store.view()
        assert (left, left) == (len(tx.revisions), len(tx.stack_histories))


async def test_preview_reports_outdated_tasks_and_changes_nothing(plane):
    await deploy(plane, web=1, worker=1, db=1)
    web = member("web", 2)
    web.task.container.secrets.add(secret_id="new", secret_name="key", file={"name": "key"})
    request = GetPreviewRequest(
        specs=[web, member("worker", replicas=5), member("cache")],
        removed_service_ids=[plane.service("db").id],
    )
    version = plane.store.version
    response = await plane.api.GetPreview(request, client())
    assert [task.id for task in plane.running(plane.service())] == response.outdated_task_ids
    request.specs[0].CopyFrom(member("web", replicas=None))
    with pytest.raises(InvalidArgumentError, match="service web: service mode change"):
        await plane.api.GetPreview(request, client())
    assert version == plane.store.version


@pytest.mark.parametrize("limit", [3, 12])
async def test_setting_limits_the_revisions_of_stacks_and_services(plane, limit):
    values = {"revision_history_limit": str(limit)}
    await plane.store.update(lambda tx: cluster_settings.write(tx, values))
    for version in range(limit + 2):
        await plane.apply(spec(version=version, stack="shop"))
        await plane.wait(15)
    tx = plane.store.view()
    # No deployment has confirmed the current revision, so it has displaced none.
    assert [limit + 1] * 2 == [len(tx.revisions), len(tx.stack_histories.find()[0].revisions)]


async def test_large_surplus_is_deleted_in_transactions_that_etcd_accepts(plane):
    await plane.apply(spec())
    owner = plane.service().id
    old = (Revision(id=f"r{n}", service_id=owner, number=n, spec=spec()) for n in range(2, 602))
    await store_helpers.add(plane.store, *old)
    for remaining in (100, 11):
        await plane.store.update(lambda tx: retention.delete_orphans(tx, before=0))
        assert remaining == len(plane.store.view().revisions)
