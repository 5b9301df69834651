"""What runs after a host boots, with the real manager and agent in virtual time."""

import asyncio

import pytest

from swarmd.api import nodes
from swarmd.rules.lifecycle import stopping
from swarmd.rules.scheduling import placement_keys
from tests.unit.pairs.programs import FAILS, MODES, ONCE, REJECTED, SLOW, simulate
from workers.simulation.engine import Behaviour

managers = pytest.mark.parametrize("has_manager", [True, False])


@managers
@pytest.mark.parametrize("mode", MODES)
def test_exited_programs_run_once_per_boot(mode, has_manager):
    async def script(cluster):
        await cluster.add("prepare", ONCE, mode=mode)
        await cluster.add("broken", FAILS, mode=mode, attempts=2)
        await cluster.add("migrate", ONCE, mode=mode, boot=False)
        await cluster.add("stopped", ONCE, mode=mode)
        await cluster.update(stopping.stopped, name="stopped")
        await asyncio.sleep(20)
        for is_clean in (True, False):
            await cluster.boot(is_clean=is_clean, has_manager=has_manager)
            assert await cluster.new_starts() == {"prepare": 1, "broken": 3}
            await cluster.host.stop_agent()
            cluster.host.start()
            assert await cluster.new_starts(10) == {}
            cluster.manager.start()
            assert await cluster.new_starts() == {}

    simulate(script)


@managers
@pytest.mark.parametrize(
    ("mode", "is_clean"), list(zip(MODES, [True, False, False, True], strict=True))
)
def test_dependents_wait_for_the_run_of_this_boot(mode, is_clean, has_manager):
    async def script(cluster):
        await cluster.add("migrate", ONCE, mode="replicated_job", boot=False)
        await cluster.add("prepare", ONCE, mode=mode)
        await cluster.add("seed", ONCE, after="prepare=completed")
        await cluster.add("web", after="seed,migrate=completed", boot=False)
        await cluster.add("early", after="prepare")
        cluster.behaviours["prepare"] = SLOW
        await cluster.boot(is_clean=is_clean, has_manager=has_manager)
        assert await cluster.new_starts(45) == {"prepare": 1, "early": 1}
        assert cluster.started_at["prepare"] <= cluster.started_at["early"]
        assert await cluster.new_starts() == {"seed": 1, "web": 1}

    simulate(script)


@managers
def test_dependent_waits_until_a_revived_program_is_healthy(has_manager):
    async def script(cluster):
        await cluster.add("db", ONCE)
        await cluster.add("web", after="db=healthy")
        cluster.behaviours["db"] = Behaviour(hangs_starting=True)
        await cluster.boot(has_manager=has_manager)
        assert await cluster.new_starts(45) == {"db": 1}
        cluster.faults.workload.healed.set()
        assert await cluster.new_starts(5) == {"web": 1}

    simulate(script)


@managers
def test_failed_or_stopped_dependency_keeps_nothing_down(has_manager):
    async def script(cluster):
        await cluster.add("fails", FAILS)
        await cluster.add("missing", REJECTED)
        await cluster.create(stopping.stopped(cluster.spec("off", mode="replicated_job")))
        await cluster.add("web", after="fails,missing,off")
        assert await cluster.new_starts(5) == {"fails": 1, "web": 1}
        await cluster.boot(has_manager=has_manager)
        assert await cluster.new_starts(15) == {"fails": 1, "web": 1}

    simulate(script)


@managers
@pytest.mark.parametrize("mode", MODES)
def test_failed_preparation_keeps_its_dependents_down(mode, has_manager):
    async def script(cluster):
        await cluster.add("mount", ONCE, mode=mode)
        await cluster.add("db", after="mount=completed")
        for behaviour, starts in ((FAILS, {"mount": 1}), (ONCE, {"mount": 1, "db": 1})):
            cluster.behaviours["mount"] = behaviour
            await cluster.boot(has_manager=has_manager)
            assert await cluster.new_starts() == starts
            cluster.manager.start()
            assert await cluster.new_starts() == {}

    simulate(script)


@pytest.mark.parametrize("attempts", [0, 1])
def test_returning_manager_takes_over_local_runs(attempts):
    async def script(cluster):
        await cluster.add("prepare", ONCE, mode="replicated_job")
        await cluster.add("web", after="prepare=completed")
        await cluster.add("daemon", FAILS, attempts=attempts)
        cluster.behaviours = {"prepare": SLOW}
        await cluster.boot(has_manager=False)
        assert await cluster.new_starts(10) == {"prepare": 1, "daemon": 1}
        cluster.manager.start()
        assert await cluster.new_starts() == {"daemon": 1}
        assert await cluster.new_starts() == {"web": 1}
        assert len(cluster.host.engine.running) == 2

    simulate(script)


def test_option_applies_to_a_program_that_has_already_exited():
    async def script(cluster):
        await cluster.add("web", ONCE, boot=False)
        for is_set in (True, False):
            spec = cluster.spec("web", ONCE, boot=is_set)
            await cluster.update(lambda _, spec=spec: spec)
            await asyncio.sleep(2)
            await cluster.boot()
            assert (await cluster.new_starts())["web"] == is_set

    simulate(script)


@pytest.mark.parametrize("attempts", [0, 1])
def test_slow_boot_loses_no_replica(attempts):
    async def script(cluster):
        spec = cluster.spec("web", boot=False, attempts=attempts)
        spec.task.ClearField("placement")
        await cluster.create(spec)
        await cluster.settle()
        for _ in range(3):
            cluster.host = cluster.faults.hosts[cluster.running()[0].node_id]
            await cluster.boot(seconds=90)
            await asyncio.sleep(15)
            assert len(cluster.running()) == 1
        cluster.crash(cluster.running()[0])
        await asyncio.sleep(15)
        assert len(cluster.running()) == attempts

    simulate(script)


def test_renamed_host_keeps_its_programs_until_another_takes_the_name():
    async def script(cluster):
        await cluster.add("web")
        first, second, _ = cluster.faults.hosts.values()
        for number in range(11):
            first.description.hostname = f"dhcp-{number}"
            await cluster.boot()
            assert await cluster.new_starts(10) == {"web": 1}
        node = cluster.model.nodes[first.node_id]
        assert nodes.former_hostnames(node) == [first.name, *(f"dhcp-{n}" for n in range(2, 10))]
        assert list(placement_keys.unmet(cluster.web.spec.task.placement, [node])) == []
        elsewhere = cluster.spec("elsewhere", mode="global")
        elsewhere.task.placement.constraints[0] = f"node.hostname != {first.name}"
        await cluster.create(elsewhere)
        assert await cluster.new_starts(5) == {"elsewhere": 2}

        cluster.host, second.description.hostname = second, first.name
        await cluster.boot()
        await asyncio.sleep(5)
        assert first.name not in nodes.former_hostnames(cluster.model.nodes[first.node_id])

    simulate(script)
