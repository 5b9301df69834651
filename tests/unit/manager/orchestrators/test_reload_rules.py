"""Which tasks an update may reload in place, and how reloads count."""

import pytest

from swarmd.api import times
from swarmd.api.conditions import TaskCondition
from swarmd.rules.lifecycle import reloads
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import Update, config, service

SIGNAL = "swarmd.reload-signal"


async def deploy(cluster, labels=None, **update):
    web = service(labels={SIGNAL: "HUP"} if labels is None else labels, update=config(**update))
    web.spec.task.container.secrets.add(secret_id="one", file={"name": "key"})
    web.spec.task.container.configs.add(config_id="one", file={"name": "site"})
    return await cluster.deploy(web)


def rotate(spec):
    spec.task.container.secrets[0].secret_id = "two"
    spec.task.container.configs[0].config_id = "two"


async def is_reloaded(cluster, web, edit=rotate):
    before = cluster.desired_ids(web)
    await cluster.update(web, edit)
    container = cluster.desired(web)[-1].spec.container
    assert cluster.get(web).spec.task.container == container
    return before == cluster.desired_ids(web)


async def acknowledge(cluster, web):
    def edit(task):
        task.status.message = reloads.acknowledgement(task)
        task.status.applied_at.CopyFrom(times.timestamp(cluster.clock.now()))

    await cluster.change(*cluster.running(web), edit)


async def test_service_without_a_reload_signal_is_replaced(cluster):
    assert not await is_reloaded(cluster, await deploy(cluster, {}))


async def test_signal_that_is_set_in_the_same_update_reaches_the_task(cluster):
    web = await deploy(cluster, {})
    assert await is_reloaded(
        cluster, web, lambda spec: (rotate(spec), spec.annotations.labels.update({SIGNAL: "USR1"}))
    )
    assert "USR1" == cluster.running(web)[0].service_annotations.labels[SIGNAL]


@pytest.mark.parametrize("kind", ["secrets", "configs"])
async def test_new_file_name_needs_a_replacement(cluster, kind):
    def edit(spec):
        getattr(spec.task.container, kind)[0].file.name = "other"

    assert not await is_reloaded(cluster, await deploy(cluster), edit)


async def test_new_option_needs_a_replacement_even_without_a_forced_update(cluster):
    assert not await is_reloaded(
        cluster,
        await deploy(cluster),
        lambda spec: (rotate(spec), spec.annotations.labels.update({"swarmd.umask": "077"})),
    )


async def test_new_runtime_config_needs_a_replacement(cluster):
    web = service(labels={SIGNAL: "HUP"})
    web.spec.task.container.configs.add(config_id="one", runtime={})
    await cluster.deploy(web)
    assert not await is_reloaded(
        cluster, web, lambda spec: setattr(spec.task.container.configs[0], "config_id", "two")
    )


@pytest.mark.parametrize(("uptime", "expected"), [(29.5, False), (30.5, True)])
async def test_restarted_task_is_reloaded_only_after_thirty_seconds(cluster, uptime, expected):
    await cluster.crash(web := await deploy(cluster))
    await cluster.advance(uptime)
    assert expected == await is_reloaded(cluster, web)


async def test_task_that_is_still_starting_is_replaced(cluster):
    await cluster.behave(a=State.STARTING)
    assert not await is_reloaded(cluster, await deploy(cluster))


async def test_task_that_is_about_to_stop_is_replaced(cluster):
    web = await deploy(cluster)
    await cluster.change(
        *cluster.running(web), lambda task: TaskCondition.STOPPING.write(task.status)
    )
    assert not await is_reloaded(cluster, web)


async def test_update_completes_only_after_the_acknowledgement(cluster):
    web = await deploy(cluster)
    assert await is_reloaded(cluster, web)
    await cluster.advance(10)
    assert Update.UPDATING == cluster.update_state(web)
    await acknowledge(cluster, web)
    assert Update.COMPLETED == cluster.update_state(web)


async def test_exit_before_the_acknowledgement_counts_however_late_it_is(cluster):
    web = await deploy(cluster, monitor=5)
    assert await is_reloaded(cluster, web)
    await cluster.advance(60)
    await cluster.crash(web)
    assert Update.PAUSED == cluster.update_state(web)


async def test_exit_before_the_acknowledgement_does_not_block_the_update(cluster):
    web = await deploy(cluster, failure_action="CONTINUE")
    assert await is_reloaded(cluster, web)
    await cluster.crash(web)
    assert Update.COMPLETED == cluster.update_state(web)


async def test_exit_at_the_very_end_of_the_monitor_period_counts(cluster):
    web = await deploy(cluster, monitor=5, delay=0)
    cluster.round_clock()
    exits_at = times.timestamp(cluster.clock.now() + 5)
    assert await is_reloaded(cluster, web)
    await acknowledge(cluster, web)

    def fail(task):
        task.status.state = State.FAILED
        task.status.applied_at.CopyFrom(exits_at)

    await cluster.change(*cluster.running(web), fail)
    assert Update.PAUSED == cluster.update_state(web)
