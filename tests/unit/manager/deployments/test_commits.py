"""Each service names the commit that it runs."""

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import Commit
from swarmd.api.protos.states_pb2 import ListStatesRequest
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.deployments.stacks import member, release, report, with_secret
from workers.manager.reports.states import StatesApi


def source(commit_id):
    return {"directory": "/shop", "commit": Commit(id=commit_id) if commit_id else None}


async def deploy(plane, commit_id, *, db=1, web=1, **fields):
    return await plane.run(member("db", db), member("web", web), **source(commit_id), **fields)


async def states(plane):
    if not hasattr(plane, "states"):
        plane.states = StatesApi(plane.store, plane.clock)  # One instance, because it has a cache.
    listed = (await plane.states.ListStates(ListStatesRequest(), None)).states
    return {state.name: state for state in listed}


async def current(plane):
    return {name: state.commit.id for name, state in (await states(plane)).items()}


async def of_stack(plane):
    return [item.commit.id for item in await plane.stack_history()]


async def of_service(plane, name="web"):
    return [item.commit.id for item in (await plane.history(name)).revisions]


async def test_new_commit_alone_changes_no_service(plane):
    await deploy(plane, "a")
    assert await current(plane) == {"db": "a", "web": "a"}
    before = plane.store.view().services.find(), plane.store.view().tasks.find()
    await deploy(plane, "b")
    assert (plane.store.view().services.find(), plane.store.view().tasks.find()) == before
    assert await current(plane) == {"db": "b", "web": "b"}
    await deploy(plane, "c", web=2)
    assert await current(plane) == {"db": "c", "web": "c"}
    assert await of_stack(plane) == await of_service(plane) == ["b", "c"]


async def test_deployment_from_outside_a_checkout_has_none(plane):
    for web in (1, 2):
        await deploy(plane, "a")
        await deploy(plane, "", web=web)
        assert await current(plane) == {"db": "", "web": ""}
    assert await of_stack(plane) == ["a", ""]


async def test_rollbacks_restore_the_commit(plane):
    await deploy(plane, "a")
    await deploy(plane, "b", web=2)
    plane.broken.add(("web", 3))
    await deploy(plane, "c", web=3, rollback_on_failure=True)
    assert await current(plane) == {"db": "b", "web": "b"}
    await plane.run(action=Deployment.ROLLBACK, revision=1)
    assert await current(plane) == {"db": "a", "web": "a"}
    assert await of_stack(plane) == await of_service(plane) == ["a", "b", "c", "b", "a"]
    await plane.restore(2)
    assert await current(plane) == {"db": "a", "web": "b"}
    await deploy(plane, "revert", web=2)
    assert await current(plane) == {"db": "revert", "web": "revert"}


async def test_rollback_restores_the_commit_of_a_removed_service(plane):
    await deploy(plane, "a")
    await plane.run(member("web", 1), prune=True, **source("b"))
    assert await current(plane) == {"web": "b"}
    await plane.run(action=Deployment.ROLLBACK)
    assert await current(plane) == {"db": "a", "web": "a"}


async def test_replicas_that_a_failure_has_not_replaced_name_their_commit(plane):
    await plane.run(member("web", 1, replicas=3), **source("a"))
    plane.broken.add(("web", 2))
    await plane.run(member("web", 2, replicas=3), **source("b"))
    state = (await states(plane))["web"]
    assert (state.commit.id, state.other_releases) == ("b", {"revision 1 (commit a)": 2})


async def test_failed_migration_leaves_the_old_commit(plane):
    await plane.run(*release(1), **source("a"))
    plane.broken.add(("migrate", 2))
    await plane.run(*release(2), rollback_on_failure=True, **source("b"))
    assert await current(plane) == {"migrate": "a", "web": "a"}
    assert await of_stack(plane) == ["a", "b", "a"]


async def test_services_keep_their_commit_until_their_phase(plane):
    await plane.run(*release(1), member("old", 1), report(1), **source("a"))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2), prune=True, **source("b"))
    await plane.wait(10)
    assert await current(plane) == {"migrate": "b", "old": "a", "report": "a", "web": "a"}
    await plane.cancel(deployment)
    assert await current(plane) == {"migrate": "b", "old": "a", "report": "a", "web": "a"}


async def test_pruned_service_never_gets_the_new_commit(plane):
    await plane.run(*release(1), member("old", 1), report(1), **source("a"))
    plane.broken.add(("web", 2))
    await plane.run(*release(2), prune=True, **source("b"))
    assert await current(plane) == {"migrate": "b", "old": "a", "report": "a", "web": "b"}


async def test_deployment_that_only_prunes_leaves_the_earlier_commit(plane):
    await deploy(plane, "a")
    await plane.run(member("web", 1), prune=True, **source("b"))
    assert await of_stack(plane) == ["a", "b"]


async def test_failed_rollback_returns_to_the_later_commit(plane):
    await deploy(plane, "a")
    await deploy(plane, "b", web=2)
    plane.broken.add(("web", 1))
    assert (await plane.run(action=Deployment.ROLLBACK)).state == Deployment.ROLLED_BACK
    assert await current(plane) == {"db": "b", "web": "b"}


@pytest.mark.parametrize("commit_id", ["a", ""])
async def test_first_deployment_with_phases_records_its_source(plane, commit_id):
    await plane.run(*release(1), report(1), **source(commit_id))
    assert await current(plane) == dict.fromkeys(("migrate", "report", "web"), commit_id)
    assert plane.store.view().stack_histories.find()[0].directory == "/shop"


async def test_new_replica_count_leaves_the_earlier_revision_its_commit(plane):
    await plane.run(member("web", 1), **source("a"))
    await plane.run(member("web", 1, replicas=2), **source("b"))
    assert (await of_stack(plane), await current(plane)) == (["a", "b"], {"web": "b"})
    await plane.run(action=Deployment.ROLLBACK)
    assert await current(plane) == {"web": "a"}


async def test_service_that_the_files_omit_keeps_its_commit(plane):
    await deploy(plane, "a")
    for version in range(1, 14):
        await plane.run(member("web", version), inactive=["db"], **source(f"b{version}"))
        assert await current(plane) == {"db": "a", "web": f"b{version}"}


async def test_manual_change_keeps_the_commit_unless_it_replaces_the_code(plane):
    secret = await plane.add_secret("key")
    await plane.run(member("db", 1), with_secret(member("web", 1), secret), **source("a"))
    await plane.run(action=Deployment.UPDATE_SECRET, subject="key", data=b"two")
    changed = api.ServiceSpec()
    changed.CopyFrom(plane.service("db").spec)
    changed.task.container.env.append("DEBUG=1")
    await plane.apply(changed)
    assert await current(plane) == {"db": "a", "web": "a"}
    await plane.apply(member("db", 2))
    await plane.apply(member("cache", 1))
    assert await current(plane) == {"cache": "", "db": "", "web": "a"}
    await plane.apply(member("web", 2), client(token="docker"))
    assert (await of_stack(plane))[-1] == ""


async def test_large_stack_gets_its_commit_in_several_transactions(plane):
    for version in (1, 2):
        specs = (member(f"web{index}", version, replicas=0) for index in range(60))
        await plane.run(*specs, **source(str(version)))
        assert set((await current(plane)).values()) == {str(version)}
    assert not any(item.other_commits for item in await plane.stack_history())


async def test_manager_bounds_the_commit(plane):
    commit = Commit(id="a" * 1000, subject="s" * 100_000)
    deployment = await plane.run(member("web", 1), directory="/shop", commit=commit)
    for stored in (deployment, *await plane.stack_history()):
        assert (len(stored.commit.id), len(stored.commit.subject)) == (64, 100)
