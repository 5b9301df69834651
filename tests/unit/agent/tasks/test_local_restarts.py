"""Restarts without a manager and node shutdown, in virtual time."""

import asyncio
import contextlib
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from tests.fakes.dispatcher import Type, change
from tests.fakes.executor import FakeExecutor, TaskBehaviour
from tests.support.host.virtual_time import virtual_time
from tests.support.objects import builders
from workers.agent.common.problems import Problems
from workers.agent.executors.choose import Engines
from workers.agent.executors.errors import RejectedError, TemporaryError
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.config_cache import ConfigCache
from workers.agent.tasks.task_db import TaskDb
from workers.agent.tasks.task_set import TaskSet
from workers.agent.wiring.node_shutdown import stop_in_order
from workers.common.resumption import may_resume
from workers.simulation.clock import SimulatedClock

State = api.TaskState
Policy = api.RestartPolicy
VOLUME = api.Mount(type=api.Mount.VOLUME, source="data", target="/data")


class Node:
    """A fake engine and a state directory that outlive each agent."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.clock = SimulatedClock()
        self.engine = FakeExecutor(self.clock)
        self.boot_time = 0.0
        self.is_alone = self.is_manager = False

    @contextlib.asynccontextmanager
    async def agent(self, *assignments, connected=False):
        self.reporter = Reporter(self.clock, Random(0))
        db = TaskDb(StateDir(self.directory), self.clock, Problems())
        async with db, asyncio.TaskGroup() as self.group:
            self.tasks = TaskSet(
                engines=Engines([self.engine]),
                db=db,
                reporter=self.reporter,
                dirs=TaskDirs(StateDir(self.directory)),
                is_alone=self.is_alone,
                clock=self.clock,
                rng=Random(0),
                config_cache=ConfigCache(self.directory / "configs", self.clock),
                boot=Boot(time=self.boot_time),
            )
            self.tasks.restarts.expects_payloads = self.is_manager
            self.loops = [self.group.create_task(run()) for run in (db.run, self.tasks.run)]
            await asyncio.sleep(0.01)
            if assignments:
                await self.assign(*assignments)
            if not connected:
                self.tasks.contact.disconnected()
            await asyncio.sleep(10)
            yield
            for loop in self.loops:
                loop.cancel()

    async def assign(self, *items) -> None:
        self.tasks.apply(api.AssignmentsMessage(type=Type.COMPLETE, changes=map(change, items)))
        await asyncio.sleep(0.01)

    async def receive_reports(self) -> dict[str, api.TaskStatus]:
        received = {}

        async def send(updates):
            received.update({update.task_id: update.status for update in updates})

        self.loops.append(self.group.create_task(self.reporter.run(send)))
        await asyncio.sleep(0.01)
        return received

    async def exit(self, task, code=1, *, then=0.01) -> None:
        self.engine.processes[task.id].end(code)
        await asyncio.sleep(then)

    async def shut_down(self) -> None:
        await stop_in_order(self.tasks.begin_shutdown(), self.tasks.assigned())

    def starts(self, *assigned) -> list[int]:
        return [self.engine.starts[task.id] for task in assigned]

    def status(self, task) -> api.TaskStatus:
        return next(status for seen, status in self.tasks.task_statuses() if seen.id == task.id)


def make_task(name="web", *, slot=1, pin=False, depends_on="", **policy) -> api.Task:
    task = builders.task(state=State.ASSIGNED, service_id=name)
    task.slot = slot
    task.service_annotations.name = name
    task.service_annotations.labels[labels.DEPENDS_ON] = depends_on
    task.service_annotations.labels["swarmd.pin"] = str(pin).lower()
    task.spec.restart.CopyFrom(Policy(**{"condition": Policy.ANY, **policy}))
    return task


def desired(task: api.Task, state) -> api.Task:
    copy = api.Task.FromString(task.SerializeToString())
    copy.desired_state = state
    return copy


@pytest.mark.parametrize(
    ("condition", "code", "starts"),
    [(Policy.ANY, 0, 2), (Policy.ON_FAILURE, 1, 2), (Policy.ON_FAILURE, 0, 1), (Policy.NONE, 1, 1)],
)
@virtual_time
async def test_restart_condition_applies(tmp_path, condition, code, starts):
    node, task = Node(tmp_path), make_task(condition=condition)
    async with node.agent(task):
        await node.exit(task, code)
        assert node.starts(task) == [starts]
        await asyncio.sleep(60)
        reported = (await node.receive_reports())[task.id]
        assert conditions.local_restarts(reported) == starts - 1
        assert (reported.state == State.RUNNING) == (starts == 2)


@virtual_time
async def test_explicit_delay_applies(tmp_path):
    node, task = Node(tmp_path), make_task(delay=times.duration(30))
    async with node.agent(task):
        await node.exit(task, then=29)
        assert node.starts(task) == [1]
        await asyncio.sleep(2)
        assert node.starts(task) == [2]


@pytest.mark.parametrize(
    "behaviour",
    [
        TaskBehaviour(runs_for=0, exits_with=1),
        TaskBehaviour(prepare_fails=RejectedError("no such file")),
    ],
)
@virtual_time
async def test_crash_loop_backs_off(tmp_path, behaviour):
    node, task = Node(tmp_path), make_task()
    node.engine.behaviour = behaviour
    async with node.agent(task):
        await asyncio.sleep(120)
        assert 8 <= node.engine.count("reset") <= 10


@pytest.mark.parametrize(("label", "limit"), [("", 30), ("4s", 4)])
@virtual_time
async def test_backoff_is_limited(tmp_path, label, limit):
    node, task = Node(tmp_path), make_task()
    task.service_annotations.labels["swarmd.restart-max-delay"] = label
    node.engine.behaviour = TaskBehaviour(runs_for=0, exits_with=1)
    async with node.agent(task):
        await asyncio.sleep(600)
        (before,) = node.starts(task)
        await asyncio.sleep(10 * limit)
        assert 9 <= node.starts(task)[0] - before <= 21


@virtual_time
async def test_max_attempts_counts_manager_and_earlier_agents(tmp_path):
    node, task = Node(tmp_path), make_task(max_attempts=3)
    task.annotations.labels[TaskLabel.RESTART_ATTEMPT.key] = "1"
    async with node.agent(task):
        await node.exit(task, then=60)
    async with node.agent():
        for _ in range(3):
            await node.exit(task, then=60)
        assert node.starts(task) == [3]
        assert conditions.local_restarts(node.status(task)) == 2


@virtual_time
async def test_attempts_expire_with_the_window(tmp_path):
    node, task = Node(tmp_path), make_task(max_attempts=1, window=times.duration(30))
    async with node.agent(task):
        for pause in (40, 40, 10, 60):
            await node.exit(task, then=pause)
        assert node.starts(task) == [4]


@pytest.mark.parametrize(("acknowledges", "seconds"), [(False, 3), (True, 15)])
@virtual_time
async def test_connected_manager_that_does_not_act_times_out(tmp_path, acknowledges, seconds):
    node, task = Node(tmp_path), make_task()
    async with node.agent(task, connected=True):
        if acknowledges:
            await node.receive_reports()
        await node.exit(task, then=seconds - 0.5)
        assert node.starts(task) == [1]
        await asyncio.sleep(1)
        assert node.starts(task) == [2]


@virtual_time
async def test_task_retired_by_the_manager_stays_down(tmp_path):
    node, task = Node(tmp_path), make_task()
    async with node.agent(task, connected=True):
        await node.exit(task)
        await node.assign(desired(task, State.SHUTDOWN))
        node.tasks.contact.disconnected()
        await asyncio.sleep(60)
        assert node.starts(task) == [1]


@virtual_time
async def test_removed_node_restarts_nothing(tmp_path):
    node, task = Node(tmp_path), make_task()
    async with node.agent(task):
        node.tasks.contact.is_rejected = True
        await node.exit(task, then=60)
        assert node.starts(task) == [1]


@pytest.mark.parametrize(("pin", "code", "starts"), [(True, 1, 2), (True, 0, 1), (False, 1, 1)])
@virtual_time
async def test_only_failed_pinned_jobs_are_retried(tmp_path, pin, code, starts):
    node, job = Node(tmp_path), desired(make_task(pin=pin), State.COMPLETE)
    job.job_iteration.index = 1
    async with node.agent(job):
        await node.exit(job, code, then=60)
        assert node.starts(job) == [starts]


@virtual_time
async def test_prepared_replacement_starts_if_the_manager_fails_during_the_delay(tmp_path):
    node, old = Node(tmp_path), make_task()
    new, first = desired(make_task(), State.READY), desired(make_task("other"), State.READY)
    async with node.agent(old, connected=True):
        await node.exit(old)
        await node.assign(desired(old, State.SHUTDOWN), new, first)
        node.tasks.contact.disconnected()
        await asyncio.sleep(20)
        assert node.starts(old, new, first) == [1, 1, 0]
    async with node.agent():
        await node.exit(new)
        assert node.starts(old, new, first) == [1, 2, 0]


@virtual_time
async def test_prepared_update_does_not_start_next_to_the_old_task(tmp_path):
    node, old, new = Node(tmp_path), make_task(), desired(make_task(), State.READY)
    async with node.agent(old, new):
        await node.exit(old, then=60)
        assert node.starts(old, new) == [2, 0]


@pytest.mark.parametrize("is_listed", [True, False])
@virtual_time
async def test_replacement_waits_for_the_local_run_to_stop(tmp_path, is_listed):
    node, old, new = Node(tmp_path), make_task(), make_task()
    node.engine.behaviour = TaskBehaviour(ignores_stop=True)
    async with node.agent(old):
        await node.exit(old)
        await node.assign(new, *([desired(old, State.SHUTDOWN)] if is_listed else []))
        await asyncio.sleep(5)
        assert node.starts(old, new) == [2, 0]
        await node.exit(old, then=60)
        assert node.starts(old, new) == [2, 1]


@virtual_time
async def test_immovable_tasks_resume_at_once_after_a_shutdown(tmp_path):
    node = Node(tmp_path)
    pinned = make_task("db", pin=True, condition=Policy.NONE, delay=times.duration(3600))
    assigned = [pinned, make_task("monitor", slot=0), make_task("web")]
    assigned[2].service_annotations.labels["swarmd.node-loss"] = "never"
    async with node.agent(*assigned, connected=True):
        await node.shut_down()
        await node.assign(*(desired(task, State.SHUTDOWN) for task in assigned))
        await asyncio.sleep(60)
        assert all(tasks.reports_shutdown(node.status(task)) for task in assigned)
    async with node.agent():
        assert node.starts(*assigned) == [2, 2, 1]
        assert conditions.local_restarts(node.status(pinned)) == 0
        await asyncio.sleep(60)
        assert node.tasks.restarts.waiting() == [
            "web.1 needs a manager because it may have been moved to another node"
        ]


@pytest.mark.parametrize(
    ("labels", "mount", "expected"),
    [
        ({}, None, True),
        ({"swarmd.node-loss": "replace", "swarmd.node-loss.delay": "5m"}, None, True),
        ({}, api.Mount(type=api.Mount.BIND, source="/etc/app", readonly=True), True),
        ({}, api.Mount(type=api.Mount.TMPFS), True),
        ({}, api.Mount(type=api.Mount.BIND, source="/srv/uploads"), False),
        ({}, api.Mount(type=api.Mount.CLUSTER, source="data", readonly=True), False),
        ({"swarmd.writable-path": "/srv/uploads"}, None, False),
        ({"swarmd.state-directory": "app"}, None, False),
        ({"swarmd.node-loss": "at-most-one"}, None, False),
    ],
)
def test_only_replicas_that_may_run_twice_resume(labels, mount, expected):
    task = make_task()
    task.spec.container.image = "host"
    task.service_annotations.labels.update(labels)
    task.spec.container.mounts.extend([mount] if mount else [])
    assert may_resume(task) == expected


def test_jobs_and_one_off_tasks_do_not_resume():
    job, one_off = make_task(), make_task()
    job.job_iteration.SetInParent()
    one_off.service_id = ""
    assert not may_resume(job)
    assert not may_resume(one_off)


@virtual_time
async def test_movable_tasks_resume_in_order_with_their_secrets_and_configs(tmp_path):
    node, secret, config = Node(tmp_path), builders.secret("key"), builders.config("a")
    web, cache = make_task("web", depends_on="cache=healthy"), make_task("cache")
    web.spec.container.secrets.add(secret_id=secret.id, secret_name="key")
    cache.spec.container.configs.add(config_id=config.id, config_name="a")
    async with node.agent(secret, config, web, cache):
        await node.shut_down()
    node.engine.overrides[cache.id] = TaskBehaviour(start_hangs=True)
    async with node.agent():
        assert node.tasks.missing_payloads() == {secret.id}
        node.tasks.add_payloads([secret], [])
        await asyncio.sleep(25)
        assert node.starts(web, cache) == [1, 2]
        await asyncio.sleep(30)
        assert node.starts(web, cache) == [2, 2]


@virtual_time
async def test_prepared_replacement_starts_after_a_boot(tmp_path):
    node, old, new = Node(tmp_path), make_task(), desired(make_task(), State.READY)
    async with node.agent(old, connected=True):
        await node.exit(old)
        await node.assign(desired(old, State.SHUTDOWN), new)
        await asyncio.sleep(1)
    node.boot_time = node.clock.now()
    async with node.agent():
        assert node.starts(old, new) == [1, 0]
        await asyncio.sleep(25)
        assert node.starts(old, new) == [1, 1]


@pytest.mark.parametrize(
    ("is_alone", "mounts", "starts"), [(True, [VOLUME], 2), (False, [VOLUME], 1), (False, [], 2)]
)
@pytest.mark.parametrize("manager_failed", [True, False])
@virtual_time
async def test_movable_task_resumes_once_a_manager_is_overdue(
    tmp_path, is_alone, mounts, manager_failed, starts
):
    node, task = Node(tmp_path), make_task()
    node.is_alone = is_alone
    task.spec.container.mounts.extend(mounts)
    async with node.agent(task, connected=True):
        await node.shut_down()
    async with node.agent():
        assert node.starts(task) == [1]  # A slow manager would replace the task again.
        if manager_failed:
            node.tasks.contact.give_up()
        await asyncio.sleep(1 if manager_failed else 25)
        assert node.starts(task) == [starts]


@virtual_time
async def test_pinned_task_of_the_only_node_waits_for_its_slow_manager(tmp_path):
    node, task = Node(tmp_path), make_task("db", pin=True)
    node.is_alone = True
    async with node.agent(task, connected=True):
        await node.shut_down()
    async with node.agent():
        assert node.starts(task) == [1]  # The manager would stop it in the middle of its start.
        await asyncio.sleep(25)
        assert node.starts(task) == [2]


@pytest.mark.parametrize(("reboots", "starts"), [(False, 2), (True, 1)])
@virtual_time
async def test_pending_restart_of_a_movable_task_waits_after_a_reboot(tmp_path, reboots, starts):
    node, task = Node(tmp_path), make_task(delay=times.duration(5))
    async with node.agent(task):
        await node.exit(task, then=1)
    node.boot_time = node.clock.now() if reboots else 0.0
    async with node.agent():
        assert node.starts(task) == [starts]


@virtual_time
async def test_only_plain_configs_survive_a_reboot(tmp_path):
    node = Node(tmp_path)
    secret, plain, templated = builders.secret("key"), builders.config("a"), builders.config("b")
    templated.spec.templating.name = "golang"
    assigned = [make_task(name, pin=True) for name in ("db", "proxy", "web")]
    assigned[0].spec.container.secrets.add(secret_id=secret.id, secret_name="key")
    assigned[1].spec.container.configs.add(config_id=plain.id, config_name="a")
    assigned[2].spec.container.configs.add(config_id=templated.id, config_name="b")
    async with node.agent(secret, plain, templated, *assigned):
        await node.shut_down()
    async with node.agent():
        assert node.starts(*assigned) == [1, 2, 1]
        assert node.tasks.restarts.waiting() == [
            "db.1 needs secret key from a manager",
            "web.1 needs config b from a manager",
        ]
        await node.assign()
        assert ConfigCache(tmp_path / "configs", node.clock).load() == {}


@virtual_time
async def test_dependencies_order_a_resume_but_do_not_block_it(tmp_path):
    node = Node(tmp_path)
    web, db = make_task("web", pin=True, depends_on="db=healthy"), make_task("db", pin=True)
    async with node.agent(web, db):
        await node.shut_down()
    node.engine.overrides[db.id] = TaskBehaviour(start_hangs=True)
    async with node.agent():
        assert node.starts(web, db) == [1, 2]
        await asyncio.sleep(30)
        assert node.starts(web, db) == [2, 2]


@virtual_time
async def test_secrets_from_the_local_store_resume_tasks_in_order_unless_stopped(tmp_path):
    node, secret = Node(tmp_path), builders.secret("key")
    web = make_task("web", pin=True, depends_on="db=healthy")
    db, moved = make_task("db", pin=True), make_task("moved", pin=True)
    for task in (db, moved):
        task.spec.container.secrets.add(secret_id=secret.id, secret_name="key")
    async with node.agent(secret, web, db, moved):
        moved.desired_state = State.SHUTDOWN
        await node.assign(secret, web, db, moved)
        await node.shut_down()
    node.is_manager = True
    async with node.agent():
        assert node.starts(web, db, moved) == [1, 1, 1]
        node.tasks.add_payloads([secret], [])
        await asyncio.sleep(2)
        assert node.starts(web, db, moved) == [2, 2, 1]


@virtual_time
async def test_shutdown_stops_dependents_first(tmp_path):
    node = Node(tmp_path)
    assigned = [make_task("db"), make_task("web", depends_on="db"), make_task("other")]
    node.engine.overrides[assigned[1].id] = TaskBehaviour(ignores_stop=True)
    async with node.agent(*assigned):
        shutdown = asyncio.create_task(node.shut_down())
        await asyncio.sleep(5)
        assert [node.engine.calls["shutdown", task.id] for task in assigned] == [0, 1, 1]
        await node.exit(assigned[1], 0)
        await shutdown
        assert all(tasks.reports_shutdown(node.status(task)) for task in assigned)


@virtual_time
async def test_finished_migration_orders_a_shutdown_and_a_resume(tmp_path):
    node, db = Node(tmp_path), make_task("db", pin=True)
    migrate = make_task("migrate", depends_on="db=healthy", condition=Policy.NONE)
    web = make_task("web", pin=True, depends_on="migrate=completed")
    node.engine.overrides[web.id] = TaskBehaviour(ignores_stop=True)
    async with node.agent(web, migrate, db):
        await node.exit(migrate, 0)
        shutdown = asyncio.create_task(node.shut_down())
        await asyncio.sleep(5)
        assert [node.engine.calls["shutdown", task.id] for task in (web, db)] == [1, 0]
        await node.exit(web, 0)
        await shutdown
    node.engine.overrides[db.id] = TaskBehaviour(start_hangs=True)
    async with node.agent():
        assert node.starts(web, migrate, db) == [1, 1, 2]
        await asyncio.sleep(30)
        assert node.starts(web, migrate, db) == [2, 1, 2]


@virtual_time
async def test_shutdown_completes_despite_a_dependency_cycle(tmp_path):
    node = Node(tmp_path)
    assigned = [make_task(name, depends_on=other) for name, other in ("ab", "bc", "ca", "dd")]
    async with node.agent(*assigned):
        await node.shut_down()
        assert node.tasks.live() == []


@virtual_time
async def test_exit_after_an_incomplete_shutdown_is_not_the_tasks_own(tmp_path):
    node, task = Node(tmp_path), make_task(pin=True, condition=Policy.ON_FAILURE)
    node.engine.behaviour = TaskBehaviour(
        shutdown_fails=TemporaryError("the engine does not respond")
    )
    async with node.agent(task):
        await node.shut_down()
    node.engine.behaviour = TaskBehaviour()
    await node.exit(task, 0)
    async with node.agent():
        assert node.starts(task) == [2]
        assert conditions.local_restarts(node.status(task)) == 0
