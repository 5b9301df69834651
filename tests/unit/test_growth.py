"""One change costs at most twice as many calls among 2,000 programs or completions as among 200.

`python -m bench.supervisord --growth` measures the CPU time of the same changes on a real node.
"""

import asyncio
import contextlib
import getpass
import itertools
import json
import sys
import time
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest
from supervisor.medusa.asyncore_25 import ExitNow
from supervisor.options import ServerOptions
from supervisor.states import ProcessStates
from supervisor.supervisord import Supervisor

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.ctl.supervisord.settings import EndpointSettings
from swarmd.rules import labels, supervisor_programs
from swarmd.state.state_dir import StateDir
from swarmd.store import by
from swarmd.supervisor_endpoint.cluster import Cluster as EndpointCluster
from swarmd.supervisor_endpoint.confinement import Confinement
from swarmd.supervisor_endpoint.daemon import Daemon
from swarmd.system.service_managers.supervisor_loop import run_loop
from tests.support.objects import builders
from tests.unit.agent.executors.supervisor.settings import SETTINGS
from tests.unit.agent.tasks.node import Node, complete, incremental
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.deployments.stacks import Stacks
from tests.unit.manager.orchestrators.cluster import Cluster, State, _is_loop_idle
from workers.agent.executors.supervisor.plugin.groups import TaskGroups
from workers.agent.executors.supervisor.plugin.task import TaskProcess
from workers.agent.reports.status_rows import Rows

SIZES = (200, 2_000)


@pytest.fixture(autouse=True)
def unique_ids(monkeypatch):
    """Keep the builders from generating the same IDs as a leader, which also has seed 0."""
    monkeypatch.setattr(builders, "_rng", Random("growth"))


@contextlib.contextmanager
def counting():
    """Yield an object whose `calls` are the calls of Python functions in this thread."""
    result = SimpleNamespace(calls=0)

    def count(_frame, event, _argument):
        if event == "call":
            result.calls += 1

    previous = sys.getprofile()
    sys.setprofile(count)
    try:
        yield result
    finally:
        sys.setprofile(previous)


def program(number):
    """Return a service of a deployed supervisord.conf, and its running task."""
    name = f"app{number}"
    identity = supervisor_programs.Identity(name, name, name, 999, 999, 3, "")
    service = builders.service(
        f"site_{name}", labels={labels.STACK: "site", supervisor_programs.LABEL: identity.encode()}
    )
    return service, builders.task(service, state=State.RUNNING, node_id="node")


def one_pass_options():
    """Return options with which Supervisor's loop makes one pass, without waiting or reaping."""
    options = ServerOptions()
    options.test, options.logger = True, SimpleNamespace(info=print, warn=print, critical=print)
    options.poller.poll, options.waitpid = lambda _: ([], []), lambda: (None, None)
    return options


@pytest.mark.parametrize("earlier_runs", [0, 1])
async def test_completion_on_the_manager(earlier_runs):
    async def complete_one(size):
        batch = builders.service(job_status={"job_iteration": {"index": 1}})
        batch.spec.replicated_job.max_concurrent = 1
        batch.spec.replicated_job.total_completions = size
        done = {"state": State.COMPLETE, "desired_state": State.COMPLETE}
        history = [
            builders.task(batch, slot=slot, job_iteration=api.Version(index=1 - age), **done)
            for age in range(1 + earlier_runs)
            for slot in range(size if age else size - 2)
        ]
        async with Cluster(agent=False) as cluster:
            await cluster.create(batch, *history)
            await cluster.start_leader()
            (task,) = itertools.filterfalse(tasks.is_terminal, cluster.tasks(batch))
            with counting() as cost:
                await cluster.report(task, State.COMPLETE)
            (task,) = itertools.filterfalse(tasks.is_terminal, cluster.tasks(batch))
            assert size - 1 == task.slot
        return cost.calls

    small, large = [await complete_one(size) for size in SIZES]
    assert large <= 2 * small


async def test_restart_on_the_manager():
    async def restart_one(size):
        programs = [program(number) for number in range(size)]
        service, old = programs[0]
        async with Stacks() as plane:
            plane._agent = False  # it would look at every task
            await plane.start_leader()
            await plane.connect("node")
            await plane.create(*itertools.chain(*programs))
            while not _is_loop_idle():  # noqa: ASYNC110 - the components yield after each service
                await asyncio.sleep(0)
            await plane.advance(1)
            agent, key = plane.agents["node"], builders.new_id()
            request = StartOperationRequest(
                id=key, action=Deployment.RESTART, service_ids=[service.id]
            )
            with counting() as cost:
                await plane.deployments.StartOperation(request, client())
                await plane.settle()
                _, new = plane.store.view().tasks.find(by.service(service.id))
                for task, state in ((old, State.SHUTDOWN), (new, State.RUNNING)):
                    await plane.send(agent, task, api.TaskStatus(state=state))
                    await plane.settle()
            assert [new.id] == [task.id for task in plane.running(service)]
        return cost.calls

    small, large = [await restart_one(size) for size in SIZES]
    assert large <= 2 * small


async def test_restart_on_the_agent(tmp_path):
    async def restart_one(size):
        programs = [program(number) for number in range(size)]
        service, old = programs[0]
        for _, task in programs:
            task.status.state = State.ASSIGNED
        node = Node(tmp_path / str(size) / "tasks.db")
        async with node.running() as task_set:
            task_set.apply(complete(*(task for _, task in programs)))
            await node.wait_states(RUNNING=size)
            await task_set.flush(to_manager=False)  # Keep these reports out of the count.
            rows = Rows(task_set)
            rows.update(time.time())
            with counting() as cost:
                new = builders.task(service, state=State.ASSIGNED)
                task_set.apply(incremental(updates=[new], removals=[old]))
                async for _ in task_set.changes():
                    if not task_set.starting_count:
                        break
                rows.update(time.time())
                status = rows.describe()
        assert (str(size), 1) == (status["tasks"], rows.evaluated)
        assert {"running"} == {row["state"]["state"] for row in json.loads(status["programs"])}
        return cost.calls

    small, large = [await restart_one(size) for size in SIZES]
    assert large <= 2 * small


def test_restart_in_the_endpoint(tmp_path):
    def restart_one(size):
        settings = EndpointSettings(
            stack="site",
            file=str(tmp_path / "missing.conf"),
            node_id="node",
            state_dir=str(tmp_path),
            control_socket="",
            owner=getpass.getuser(),
            variables={},
            inherited=[],
            daemon={"logfile": "supervisord.log", "pidfile": "supervisord.pid"},
        )
        cluster, programs = EndpointCluster(settings), [program(number) for number in range(size)]
        cluster._loop.close()  # its thread is not needed
        cluster.as_node = lambda function: function()
        confinement = Confinement(settings, StateDir(tmp_path), None)
        daemon = Daemon(one_pass_options(), settings, {}, cluster, confinement)
        cluster._replace(*zip(*programs, strict=True))
        daemon.runforever()
        service, _ = programs[0]
        changed = builders.service(id=service.id, spec=service.spec, meta={"version": {"index": 9}})
        new = builders.task(changed, state=State.RUNNING, node_id="node")
        new.status.container.pid = 42
        with counting() as cost:
            cluster._replace_named({"site_app0"}, [changed], [new])
            for _ in range(10):
                daemon.runforever()
        assert (size, 42) == (len(daemon.programs()), daemon.programs()[0].pid)
        daemon.exit()
        with pytest.raises(ExitNow):
            daemon.runforever()
        assert [] == daemon.stop_groups  # each would delay the listeners' stop by up to a second
        return cost.calls

    small, large = map(restart_one, SIZES)
    assert large <= 2 * small


def test_pass_of_the_supervisord_with_the_tasks():
    def stop_one(size):
        supervisord = Supervisor(one_pass_options())
        groups, visited = TaskGroups(supervisord, print), []
        owner = SimpleNamespace(instance="", guard=lambda _: contextlib.nullcontext())
        for number in range(size):
            settings = replace(SETTINGS, id=f"task{number}", group=f"app{number}")
            process = TaskProcess(supervisord.options, settings, owner)
            groups.add(process)
            groups.on_change(process)
        run_loop(supervisord, groups.select_for_loop)
        process.state, process.transition = ProcessStates.STOPPING, lambda: visited.append(process)
        groups.on_change(process)
        with counting() as cost:
            run_loop(supervisord, groups.select_for_loop)
        assert [process] == visited
        return cost.calls

    small, large = map(stop_one, SIZES)
    assert large <= 2 * small
