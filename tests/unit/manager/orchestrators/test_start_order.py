"""When a dependency holds back a start, a restart or an update."""

import pytest

from swarmd.api import tasks
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import (
    Update,
    config,
    job,
    policy,
    service,
    version,
)


def dependent(name="web", on="db=healthy", **fields):
    return service(name, labels={"swarmd.depends-on": on}, **fields)


def force_restart(spec):
    spec.task.force_update += 1


async def deploy_and_break_db(cluster, web):
    """Run both services, and then leave the dependency starting after a crash."""
    await cluster.deploy(db := service("db"), web)
    await cluster.behave(db=State.STARTING)
    await cluster.crash(db)
    return db


async def reboot(cluster, *services):
    """Report the running tasks as lost with their host."""
    await cluster.stop()
    for task in [task for deployed in services for task in cluster.running(deployed)]:
        status = type(task.status)(state=State.FAILED, err=tasks.engine_lost_message(task.id))
        await cluster.change(task, lambda stored, status=status: stored.status.MergeFrom(status))
    await cluster.start_leader()


async def test_every_dependency_must_be_met(cluster):
    await cluster.behave(db=State.STARTING, cache=State.STARTING)
    web = dependent(on="cache=healthy,db=healthy")
    await cluster.deploy(service("db"), service("cache"), web)
    await cluster.behave(db=State.STARTING)
    assert [] == cluster.running(web)
    await cluster.behave()
    assert ["v1"] == cluster.versions(web)


async def test_new_replica_waits_while_existing_ones_restart(cluster):
    await deploy_and_break_db(cluster, web := dependent())
    await cluster.crash(web)
    await cluster.update(web, lambda spec: setattr(spec.replicated, "replicas", 2))
    assert [1] == [task.slot for task in cluster.running(web)]


async def test_replacement_of_a_task_that_never_started_still_waits(cluster):
    await cluster.behave(db=State.STARTING)
    await cluster.deploy(service("db"), web := dependent())
    await cluster.replace(*cluster.desired(web))
    await cluster.advance(5)
    assert ([], 2) == (cluster.running(web), len(cluster.tasks(web)))


async def test_task_without_dependencies_gets_no_start_reason(cluster):
    await cluster.crash(web := await cluster.deploy(service()))
    assert "swarmd.start-reason" not in cluster.running(web)[0].annotations.labels


async def test_new_run_of_a_job_waits_but_a_retry_does_not(cluster):
    batch = job(labels={"swarmd.depends-on": "db=healthy"}, restart=policy(delay=0))
    await deploy_and_break_db(cluster, batch)
    await cluster.crash(batch)
    await cluster.report(*cluster.running(batch), State.COMPLETE)
    await cluster.update(batch, force_restart)
    assert [] == cluster.running(batch)


@pytest.mark.parametrize("replicas", [1, None])
async def test_update_waits_and_restarts_keep_the_old_version(cluster, replicas):
    await deploy_and_break_db(cluster, web := dependent(replicas=replicas))
    await cluster.update(web, version("v2"))
    for _ in range(2):
        await cluster.crash(web)
        await cluster.set_node("a", state="UNKNOWN")
        await cluster.set_node("a", state="READY")
        assert ["v1"] == cluster.versions(web)
    await cluster.behave()
    await cluster.advance(1.1)
    assert ["v2"] == cluster.versions(web)


async def test_restart_of_a_version_that_never_ran_uses_the_new_one(cluster):
    await cluster.behave(db=State.STARTING)
    await cluster.deploy(service("db"), web := dependent())
    await cluster.update(web, version("v2"))
    await cluster.behave()
    await cluster.advance(1.1)
    assert ["v2"] == cluster.versions(web)


@pytest.mark.parametrize("constraints", [[], ["node.id!=x"]])
async def test_forced_restart_does_not_wait_even_if_the_placement_changes(cluster, constraints):
    def edit(spec):
        force_restart(spec)
        spec.task.placement.constraints.append("node.id!=y")

    web = dependent(**{"placement": {"constraints": constraints}} if constraints else {})
    await deploy_and_break_db(cluster, web)
    await cluster.update(web, edit)
    assert [1] == [task.spec.force_update for task in cluster.running(web)]


async def test_forced_update_to_a_new_version_waits(cluster):
    await deploy_and_break_db(cluster, web := dependent())
    await cluster.update(web, lambda spec: (force_restart(spec), version("v2")(spec)))
    assert ["v1"] == cluster.versions(web)


async def test_update_waits_until_the_update_of_its_dependency_completes(cluster):
    await cluster.deploy(db := service("db", update=config(monitor=5)), web := dependent())
    await cluster.update(db, version("v2"))
    await cluster.update(web, version("v2"))
    await cluster.advance(4.5)
    assert ["v1"] == cluster.versions(web)
    await cluster.advance(2)
    assert ["v2"] == cluster.versions(web)


async def test_update_waits_for_a_dependency_whose_update_has_not_begun(cluster):
    await cluster.deploy(disk := service("disk"), db := dependent("db", on="disk=healthy"))
    web = await cluster.deploy(dependent())
    await cluster.behave(disk=State.STARTING)
    await cluster.crash(disk)
    await cluster.update(db, version("v2"))
    await cluster.update(web, version("v2"))
    await cluster.advance(3)
    assert (["v1"], ["v1"]) == (cluster.versions(db), cluster.versions(web))


async def test_paused_update_of_a_healthy_dependency_does_not_block(cluster):
    await cluster.deploy(db := service("db", update=config("START_FIRST")), web := dependent())
    await cluster.behave(bad=State.FAILED)
    await cluster.update(db, version("bad"))
    assert Update.PAUSED == cluster.update_state(db)
    await cluster.update(web, version("v2"))
    assert ["v2"] == cluster.versions(web)


async def test_outdated_task_of_a_dependency_on_a_down_node_does_not_block(cluster):
    await cluster.add_nodes("b")
    await cluster.deploy(db := service("db", replicas=None, update=config()))
    await cluster.set_node("b", state="DOWN")
    web = await cluster.deploy(dependent())
    await cluster.update(db, version("v2"))
    await cluster.update(web, version("v2"))
    assert ["v2"] == cluster.versions(web)


async def test_update_follows_a_completed_job(cluster):
    await cluster.behave(migrate=State.COMPLETE)
    await cluster.deploy(migrate := job(), web := dependent(on="migrate=completed"))
    await cluster.update(migrate, version("v2"))
    await cluster.update(web, version("v2"))
    assert ["v2"] == cluster.versions(web)


async def test_automatic_rollback_does_not_wait(cluster):
    web = dependent(image="nginx", update=config(failure_action="ROLLBACK", monitor=5))
    await cluster.deploy(db := service("db"), web)
    await cluster.update(web, version("v2"))
    await cluster.behave(db=State.STARTING)
    await cluster.crash(db)
    await cluster.crash(web)
    assert ["v1"] == cluster.versions(web)


@pytest.mark.parametrize(
    ("state", "waits"), [(State.STARTING, True), (State.PREPARING, True), (State.FAILED, False)]
)
async def test_task_resumes_after_its_dependency_unless_that_fails(cluster, state, waits):
    await cluster.deploy(db := service("db", restart=policy(delay=1)), web := dependent())
    cluster.behaviour = lambda task: (
        state if task.service_id == db.id and task.id != first.id else State.RUNNING
    )
    (first,) = cluster.running(db)
    await reboot(cluster, db, web)
    await cluster.advance(1.5)
    assert waits == (not cluster.running(web))


async def test_task_resumes_without_a_dependency_that_has_no_node(cluster):
    db = service("db", placement={"constraints": ["node.labels.old!=yes"]})
    await cluster.deploy(db, web := dependent())
    await cluster.change(
        cluster.node("a"), lambda node: node.spec.annotations.labels.update(old="yes")
    )
    await reboot(cluster, db, web)
    assert ([], ["v1"]) == (cluster.running(db), cluster.versions(web))


async def test_task_resumes_without_a_dependency_that_is_not_restarted(cluster):
    await cluster.deploy(db := service("db", restart=policy("NONE")), web := dependent())
    await cluster.crash(db)
    await reboot(cluster, web)
    assert ["v1"] == cluster.versions(web)


async def test_task_resumes_without_a_dependency_that_waits_for_its_first_start(cluster):
    web = await cluster.deploy(dependent())
    await cluster.behave(disk=State.STARTING)
    await cluster.deploy(service("disk"), dependent("db", on="disk=healthy"))
    await reboot(cluster, web)
    assert ["v1"] == cluster.versions(web)


async def test_chain_of_dependencies_resumes_in_order(cluster):
    chain = service("disk"), dependent("db", on="disk=healthy"), dependent()
    await cluster.deploy(*chain)
    await cluster.behave(disk=State.STARTING)
    await reboot(cluster, *chain)
    assert [[], [], []] == list(map(cluster.versions, chain))
    await cluster.behave()
    assert [["v1"]] * 3 == list(map(cluster.versions, chain))


@pytest.mark.parametrize("steps", [["migrate"], ["migrate", "seed"]])
async def test_task_resumes_after_the_dependencies_of_its_migration(cluster, steps):
    await cluster.behave(**dict.fromkeys(steps, State.COMPLETE))
    await cluster.deploy(db := service("db"))
    for name, on in zip(steps, ("db=healthy", "migrate=completed"), strict=False):
        await cluster.deploy(job(name, labels={"swarmd.depends-on": on}))
    await cluster.deploy(web := dependent(on=f"{steps[-1]}=completed"))
    assert ["v1"] == cluster.versions(web)
    await cluster.behave(db=State.STARTING)
    await reboot(cluster, db, web)
    await cluster.advance(5)
    assert [] == cluster.versions(web)
    await cluster.behave()
    assert ["v1"] == cluster.versions(web)


async def test_task_resumes_only_after_its_node_has_prepared_it(cluster):
    await cluster.deploy(service("db"), web := dependent())
    await cluster.behave(web=State.PREPARING)
    await reboot(cluster, web)
    assert [State.READY] == [task.desired_state for task in cluster.desired(web)]
    await cluster.behave()
    assert ["v1"] == cluster.versions(web)


async def test_waiting_task_resumes_elsewhere_if_its_node_is_lost(cluster):
    await cluster.deploy(service("db", replicas=None), web := dependent())
    await cluster.behave(web=State.PREPARING)
    await reboot(cluster, web)
    await cluster.add_nodes("b")
    await cluster.set_node("a", state="DOWN")
    await cluster.behave()
    await cluster.advance(16)
    assert ["b"] == cluster.locations(web)


async def test_task_that_restarts_with_an_older_version_gets_the_current_options(cluster):
    def edit(spec):
        version("v2")(spec)
        spec.annotations.labels["swarmd.restart-max-delay"] = "9s"
        del spec.annotations.labels["swarmd.log-retention"]

    web = dependent()
    web.spec.annotations.labels["swarmd.log-retention"] = "1h"
    await deploy_and_break_db(cluster, web)
    history = await cluster.crash(web)
    await cluster.update(web, edit)
    await cluster.crash(web)
    (task,) = cluster.running(web)
    assert cluster.get(web).spec.annotations.labels == task.service_annotations.labels
    assert web.spec.annotations.labels == cluster.get(history).service_annotations.labels


async def test_new_leader_copies_options_that_changed_without_it(cluster):
    web = await cluster.deploy(service())
    await cluster.stop()
    await cluster.update(
        web, lambda spec: spec.annotations.labels.update({"swarmd.depends-on": "db"})
    )
    await cluster.start_leader()
    assert "db" == cluster.running(web)[0].service_annotations.labels["swarmd.depends-on"]
