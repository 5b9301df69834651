"""An operator's starts, stops and removals, and the deployments that follow them."""

import asyncio

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules.lifecycle import stopping
from tests.unit.pairs.programs import FAILS, MODES, ONCE, SLOW, simulate
from workers.simulation.engine import GRACE_SECONDS, Behaviour


def scale_to(count):
    return lambda spec: setattr(spec.replicated, "replicas", count)


@pytest.mark.parametrize("action", [Deployment.START, Deployment.DEPLOY])
def test_only_replicas_that_are_down_start(action):
    async def script(cluster):
        web, looping, off = map(cluster.spec, ("web", "looping", "off"))
        web.replicated.replicas, off.replicated.replicas = 3, 0
        looping.task.ClearField("restart")
        looping.annotations.labels["swarmd.restart-max-delay"] = "1h"
        specs = [web, looping, off, cluster.spec("done", ONCE), cluster.spec("fatal", attempts=3)]
        cluster.behaviours |= {"looping": FAILS, "fatal": FAILS}
        await cluster.stack(Deployment.DEPLOY, *specs)
        cluster.crash(cluster.running()[0])
        await cluster.new_starts(120)
        cluster.behaviours = {"done": ONCE}
        assert (await cluster.stack(action, *specs)).state == Deployment.SUCCEEDED
        others = {"done": 1} if action == Deployment.START else {}
        assert await cluster.new_starts(0) == {"web": 1, "looping": 1, "fatal": 1, **others}

    simulate(script)


@pytest.mark.parametrize("mode", MODES)
def test_start_runs_a_failed_program_once_and_no_job_or_migration(mode):
    async def script(cluster):
        await cluster.add("migrate", ONCE, mode=mode, boot=False)
        await cluster.add("broken", FAILS, mode=mode, boot=False)
        await cluster.add("web", after="broken,migrate=completed")
        await cluster.stack(Deployment.STOP)
        cluster.starts.clear()
        is_job = mode.endswith("_job")
        state, repeated = (
            (Deployment.SUCCEEDED, {}) if is_job else (Deployment.FAILED, {"broken": 1})
        )
        for expected in ({**repeated, "web": 1}, repeated):
            assert (await cluster.stack(Deployment.START)).state == state
            assert await cluster.new_starts(10) == expected

    simulate(script)


@pytest.mark.parametrize("release", [Behaviour(), FAILS])
def test_start_is_monitored_whatever_the_last_update_did(release):
    async def script(cluster):
        await cluster.add("web")
        cluster.behaviours["web"] = release
        await cluster.update(lambda spec: spec.task.container.args.append("-v"))
        await asyncio.sleep(15)
        for task in cluster.running():
            cluster.crash(task)
        await asyncio.sleep(1)
        cluster.behaviours["web"] = Behaviour(runs_for=3, exits_with=1)
        assert (await cluster.stack(Deployment.START)).state == Deployment.FAILED
        cluster.behaviours.clear()
        assert (await cluster.stack(Deployment.START)).state == Deployment.SUCCEEDED
        assert len(cluster.running()) == 1

    simulate(script)


@pytest.mark.parametrize("mode", ["replicated", "global"])
@pytest.mark.parametrize("autostart", [True, False])
def test_deployment_keeps_a_manual_stop_or_start(mode, autostart):
    async def script(cluster):
        spec = cluster.spec("web", mode=mode, attempts=1)
        spec = spec if autostart else stopping.stopped(spec)
        assert await cluster.deploy(spec) == []
        await cluster.stack(Deployment.STOP if autostart else Deployment.START)
        for _ in range(2):
            (note,) = await cluster.deploy(spec)
            assert note.startswith("web stays stopped" if autostart else "web keeps running")
            assert len(cluster.running()) == (not autostart)
            assert cluster.web.spec.task.container == spec.task.container
            spec.task.container.args.append("-v")

    simulate(script)


def test_manual_start_is_kept_while_the_file_does_not_run_the_service():
    async def script(cluster):
        spec = cluster.spec("web")
        stopped = stopping.stopped(spec)
        spec.replicated.replicas = 0
        await cluster.deploy(spec)
        await cluster.update(scale_to(1))
        await cluster.settle()
        (note,) = await cluster.deploy(stopped)
        assert note.startswith("web keeps running")
        assert len(cluster.running()) == 1

    simulate(script)


def test_deployment_reports_the_manual_changes_that_it_undoes():
    async def script(cluster):
        spec = cluster.spec("web")
        await cluster.deploy(spec)
        await cluster.update(scale_to(3))
        (note,) = await cluster.deploy(spec)
        assert "undoes the manual scaling of web to 3 replicas: the file has 1" in note
        await cluster.stack(Deployment.STOP)
        spec.replicated.replicas = 2
        (note,) = await cluster.deploy(spec)
        assert "undoes the manual stop of web" in note
        assert len(cluster.running()) == 2
        assert await cluster.deploy(stopping.stopped(spec)) == []
        assert await cluster.deploy(spec) == []
        assert len(cluster.running()) == 2

    simulate(script)


@pytest.mark.parametrize("behaviour", [ONCE, FAILS])
def test_deployment_does_not_repeat_a_manual_run(behaviour):
    async def script(cluster):
        spec = stopping.stopped(cluster.spec("web", behaviour, boot=False))
        await cluster.deploy(spec)
        await cluster.stack(Deployment.START)
        spec.task.container.args.append("-v")
        await cluster.deploy(spec)
        assert await cluster.new_starts(5) == {"web": 1}

    simulate(script)


def test_deployment_only_reports_a_program_that_had_started_and_never_restarts():
    async def script(cluster):
        spec = cluster.spec("web", Behaviour(runs_for=20, exits_with=1))
        spec.annotations.labels["swarmd.min-uptime"] = "1s"
        await cluster.deploy(spec)
        assert await cluster.new_starts() == {"web": 1}
        (note,) = await cluster.deploy(spec)
        assert "`swarmd start web` starts it" in note
        assert await cluster.new_starts(5) == {}

    simulate(script)


def test_new_migration_of_a_stopped_stack_waits_for_its_start():
    async def script(cluster):
        job = cluster.spec("migrate", ONCE, mode="replicated_job", boot=False, after="db=healthy")
        specs = [cluster.spec("db"), job]
        await cluster.deploy(*specs)
        await cluster.stack(Deployment.STOP)
        cluster.starts.clear()
        job.task.container.args.append("-v")
        await cluster.deploy(*specs)
        assert await cluster.new_starts(5) == {}
        await cluster.stack(Deployment.START)
        assert await cluster.new_starts(5) == {"db": 1, "migrate": 1}

    simulate(script)


@pytest.mark.parametrize("mode", MODES)
def test_recreated_service_waits_for_the_old_process(mode):
    async def script(cluster):
        await cluster.add("web", Behaviour(stops_slowly=True), mode=mode)
        old = cluster.running_ids()
        await cluster.control.RemoveService(
            api.RemoveServiceRequest(service_id=cluster.web.id), None
        )
        await cluster.add("web", mode=mode)
        assert cluster.running_ids() == old
        await asyncio.sleep(GRACE_SECONDS)
        assert len(cluster.running_ids() - old) == 1

    simulate(script)


def test_update_follows_a_deployment_that_changed_the_scale():
    """That deployment writes the service twice in one transaction."""

    async def script(cluster):
        spec = cluster.spec("web")
        for release, replicas in (("1", 1), ("1", 2), ("2", 2)):
            spec.task.container.env[:], spec.replicated.replicas = [f"RELEASE={release}"], replicas
            await cluster.deploy(spec)
            assert cluster.releases() == [release] * replicas

    simulate(script)


def test_waiting_task_ignores_a_migration_that_a_later_release_adds():
    def add_migration(spec):
        spec.annotations.labels["swarmd.depends-on"] = "migrate=completed"
        spec.task.container.args.append("new")

    async def script(cluster):
        await cluster.add("web", Behaviour(stops_slowly=True))
        await cluster.add("migrate", SLOW, mode="replicated_job", boot=False)
        await cluster.control.RemoveService(
            api.RemoveServiceRequest(service_id=cluster.web.id), None
        )
        await cluster.add("web")
        (waiting,) = cluster.wanted()
        assert waiting.desired_state == api.TaskState.READY
        await cluster.update(add_migration)
        await cluster.until(lambda: cluster.running_ids() == {waiting.id})
        await cluster.until(lambda: any(task.spec.container.args for task in cluster.running()))
        assert cluster.started_at["web"] >= cluster.started_at["migrate"] + SLOW.runs_for

    simulate(script)
