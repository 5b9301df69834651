"""A rollback returns to the newest good revision whose restoration changes something."""

from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.errors import FailedPreconditionError
from swarmd.rpc import rollbacks
from swarmd.rules import labels
from tests.unit.manager.common.history.releases import client, spec
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, migration, report, with_secret
from workers.manager.allocator.allocator import Allocator

ROLLBACK = {"action": Deployment.ROLLBACK}
SAFELY = {"rollback_on_failure": True}


async def target(plane):
    stub = SimpleNamespace(ListRevisions=lambda request: plane.api.ListRevisions(request, client()))
    return await rollbacks.find_target(stub, plane.service())


async def restart(plane):
    operation = await plane.begin_operation(Deployment.RESTART, service_ids=[plane.service().id])
    return await plane.finish(operation)


@pytest.mark.parametrize("whole_stack", [False, True])
async def test_discarded_canary_is_no_target(plane, whole_stack):
    await plane.run(member("web", 1, replicas=3))
    for version in (2, 3):
        await plane.canary(member("web", version, replicas=3))
        await plane.wait(70)
    await plane.promote()
    await plane.wait(30)
    if whole_stack:
        await plane.run(**ROLLBACK)
    else:
        await plane.restore((await target(plane)).number)
    assert [1, 1, 1] == plane.versions()


@pytest.mark.parametrize("later", ["nothing", "deployment", "service update"])
@pytest.mark.parametrize("is_docker", [False, True])
async def test_failed_scheduled_run_does_not_undo_a_healthy_service(plane, later, is_docker):
    await plane.run(migration(1), report(1), member("web", 1))
    await plane.wait(65)
    plane.broken.update({("report", 2), ("web", 4)})
    if is_docker:
        for changed in (report(2), member("web", 2)):
            await plane.apply(changed, client(token="docker", deploys_stack=True))
    else:
        await plane.run(migration(1), report(2), member("web", 2))
    await plane.wait(65)
    if later == "deployment":
        await plane.run(migration(1), report(2), member("web", 3))
    elif later == "service update":
        await plane.apply(member("web", 3))
        await plane.wait(20)
    before = plane.versions()
    result = await plane.run(migration(1), report(2), member("web", 4), **SAFELY)
    assert (Deployment.ROLLED_BACK, before) == (result.state, plane.versions())


async def test_proof_outlasts_a_restart_that_failed_during_an_outage(plane):
    for version in (1, 2):
        await plane.run(member("web", version))
        await plane.wait(60)
    plane.broken.add(("web", 2))
    assert Deployment.FAILED == (await restart(plane)).state
    await plane.run(member("web", 3))
    assert 2 == (await target(plane)).number


@pytest.mark.parametrize("has_release", [False, True])
async def test_leader_skips_a_revision_that_differs_only_in_a_kept_secret(plane, has_release):
    secret = await plane.add_secret("key")
    for version in (1, 2) if has_release else (2,):
        await plane.run(with_secret(member("web", version), secret))
    await plane.run(action=Deployment.UPDATE_SECRET, subject="key", data=b"two")
    await restart(plane)
    if not has_release:
        with pytest.raises(FailedPreconditionError, match="only replaced a secret"):
            await target(plane)
        return
    chosen = await target(plane)
    assert (1, "key.2") == (chosen.number, chosen.spec.task.container.secrets[0].secret_name)


@pytest.mark.parametrize("repair", [SAFELY, {}])
async def test_deploying_the_working_file_again_ends_the_failure(plane, repair):
    plane.broken.add(("web", 3))
    for version in (1, 2, 3, 2):
        await plane.run(member("web", version), **repair)
    await plane.run(**ROLLBACK)
    assert [1] == plane.versions()


async def test_update_back_to_the_working_spec_is_no_rollback(plane):
    plane.broken.add(("web", 3))
    for version in (1, 2, 3, 2):
        await plane.apply(spec("web", version))
        await plane.wait(30)
    assert 1 == (await target(plane)).number


def started(version, **fields):
    result = spec("web", version, **fields)
    result.annotations.labels[labels.STARTED_BY] = "root:/"
    result.update.monitor.FromSeconds(2)
    return result


async def change(plane, new):
    service = plane.service()
    return await plane.begin_operation(
        Deployment.SERVICE_CHANGE,
        service_ids=[service.id],
        spec=new,
        spec_version=service.spec_version.index,
        started_by="root:/",
    )


async def test_undone_replica_count_leaves_a_revision(plane):
    for version in (1, 2):
        await plane.apply(started(version))
        await plane.wait(30)
    usual = plane.behaviour
    plane.behaviour = lambda task: State.FAILED if task.slot > 1 else usual(task)
    operation = await plane.finish(await change(plane, started(2, replicas=2)))
    assert Deployment.ROLLED_BACK == operation.state
    assert [1, 2, 3] == [item.number for item in (await plane.history()).revisions]
    assert "stays at revision 3" in (await plane.history()).rollback.refusal


@pytest.mark.parametrize(("uptime", "version"), [(8, 1), (99, 2)])
async def test_crash_during_the_trial_of_a_change_counts(plane, uptime, version):
    await plane.apply(started(1))
    await plane.wait(30)
    operation = await change(plane, started(2))
    await plane.settle()
    for _ in range(7):
        await plane.advance(0.5)
    await plane.crash(plane.service())
    while plane.get(operation).state == Deployment.RUNNING:
        for _ in range(uptime):
            await plane.agents["a"].heartbeat()
            await plane.advance(1)
        if plane.get(operation).state == Deployment.RUNNING:
            await plane.crash(plane.service())
    await plane.finish(operation)
    assert [version] == plane.versions()


async def test_unchanged_service_that_loses_its_node_meanwhile_is_a_warning(plane):
    db = member("db", 1, {"swarmd.pin": "true"})
    await plane.run(db, member("web", 1))
    await plane.connect("b")
    usual, web = plane.behaviour, member("web", 2)
    web.task.placement.constraints.append("node.id==b")
    plane.behaviour = lambda _: State.STARTING
    deployment = await plane.begin(db, web, **SAFELY)
    await plane.wait(10)
    await plane.disconnect("a")
    await plane.wait(20)
    plane.behaviour = usual
    result = await plane.finish(deployment)
    assert Deployment.SUCCEEDED == result.state
    assert "db is unchanged and was not waited for" in " ".join(result.warnings)


async def test_rollback_does_not_take_a_manual_replica_count_for_that_of_the_file(plane):
    await plane.run(member("web", 1, replicas=2))
    await plane.apply(member("web", 1, replicas=1))
    plane.broken.add(("web", 2))
    await plane.run(member("web", 2, replicas=2), **SAFELY)
    await plane.run(action=Deployment.STOP)
    await plane.run(member("web", 1, replicas=2))
    assert [] == plane.versions()


@pytest.mark.parametrize("listens_after", [0, 30])
async def test_replacement_that_loses_a_port_fails_its_update(plane, listens_after):
    def web(version):
        result = member("web", version, replicas=1)
        result.endpoint.ports.add(target_port=80, published_port=80, publish_mode="HOST")
        return result

    async def send(**status):
        agent = plane.agents.pop("a")  # The scripted agent would clear the error.
        await plane.send(agent, task, api.TaskStatus(**status))
        for _ in range(2):
            await agent.heartbeat()
            await plane.advance(5)
        plane.agents["a"] = agent

    plane.components = lambda *args, usual=plane.components: [*usual(*args), Allocator(*args)]
    await plane.start_leader()
    await plane.connect("a")
    await plane.run(web(1))
    (task,) = plane.running(plane.service())
    await send(state=State.RUNNING, served_ports=["80/tcp"], listen_seconds=1)
    deployment = await plane.begin(web(2), **SAFELY)
    (task,) = plane.running(plane.service())
    assert ["80/tcp"] == task.past.served_ports
    for _ in range(0, listens_after, 10):
        await send(state=State.RUNNING, err=TaskCondition.AWAITS_LISTENER.text(80))
    for state in (State.RUNNING, State.FAILED):
        await send(state=state, err=TaskCondition.LOST_PORT.text("::1", "80/tcp", "0.0.0.0"))
    assert Deployment.RUNNING != plane.get(deployment).state
    assert (Deployment.ROLLED_BACK, [1]) == (
        (await plane.finish(deployment)).state,
        plane.versions(),
    )
