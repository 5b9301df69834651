"""The release that a service's stable path points to."""

import os
from dataclasses import dataclass
from unittest import mock

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.rules.releases import artifacts
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.agent.artifacts.links import VACANCY_SECONDS, CurrentLinks

State = api.TaskState


@dataclass(eq=False)
class Local:
    task: api.Task
    status: api.TaskStatus
    status_age: float = 60.0
    should_run: bool = True


class Node:
    """A node's links, and the tasks that are assigned to it."""

    def __init__(self, dirs: ArtifactDirs) -> None:
        self.dirs = dirs
        self.tasks: list[Local] = []
        self.clock = FakeClock()
        self.links = CurrentLinks(dirs, lambda: self.tasks, self.clock)

    def add(self, letter: str, state=State.RUNNING, *, name="web", is_job=False) -> Local:
        task = builders.task(builders.service())
        task.service_annotations.name = name
        task.meta.created_at.seconds = len(self.tasks) + 1
        if is_job:
            task.job_iteration.SetInParent()
        if letter:
            task.service_annotations.labels["swarmd.artifact"] = f"upload:a@sha256:{letter * 64}"
            self.dirs.record(artifacts.of_task(task).name).touch()
        self.tasks.append(local := Local(task, api.TaskStatus(state=state)))
        return local

    async def linked(self) -> str:
        await self.links.update()
        return self.links.read().get("web", "")[:1]

    async def linked_later(self) -> str:
        await self.links.update()
        self.clock.advance(seconds=VACANCY_SECONDS)
        return await self.linked()


@pytest.fixture
def node(tmp_path):
    (tmp_path / "state").mkdir()
    dirs = ArtifactDirs(StateDir(tmp_path / "state"))
    dirs.make()
    return Node(dirs)


@pytest.mark.parametrize("state", [state for state in State.values() if state != State.RUNNING])
async def test_link_stays_unless_a_task_runs(node, state):
    old = node.add("a")
    assert "a" == await node.linked()
    old.status.state = State.SHUTDOWN
    node.add("b", state)
    assert "a" == await node.linked()


async def test_link_follows_the_newest_task_that_is_not_being_stopped(node):
    node.add("a")
    new = node.add("b")
    node.tasks.reverse()
    assert "b" == await node.linked()
    new.should_run = False
    assert "a" == await node.linked()


async def test_task_that_has_just_started_needs_a_health_check(node):
    node.add("a")
    new = node.add("b")
    new.status_age = 0.1
    assert "a" == await node.linked()
    new.task.spec.container.healthcheck.test[:] = ["CMD", "true"]
    assert "b" == await node.linked()


async def test_only_the_completion_of_a_jobs_own_command_counts(node):
    node.add("a", State.COMPLETE, is_job=True)
    node.add("b", State.RUNNING, is_job=True)
    node.add("c", State.FAILED, is_job=True)
    node.add("c", State.COMPLETE, is_job=True).task.spec.container.env.append("SWARMD_FAILURE=1")
    assert "a" == await node.linked()


async def test_one_off_task_is_ignored(node):
    node.add("a").task.service_id = ""
    assert "" == await node.linked()


async def test_link_is_removed_if_the_service_runs_without_an_artifact(node):
    node.add("a")
    assert "a" == await node.linked()
    node.add("")
    assert "" == await node.linked()


async def test_deleted_release_is_linked_only_after_it_is_installed_again(node):
    old = node.add("a", State.COMPLETE, is_job=True)
    node.dirs.record(artifacts.of_task(old.task).name).unlink()
    assert "" == await node.linked()
    node.add("a", State.COMPLETE, is_job=True)
    assert "a" == await node.linked()


@pytest.mark.parametrize("name", ["", "..", "../escaped", "a/b", ".new", "a\0", "a" * 256])
async def test_name_that_is_not_a_file_name_gets_no_link(node, name):
    node.add("a", name=name)
    await node.links.update()
    assert {"archives", "releases", "data"} == set(os.listdir(node.dirs.root))  # noqa: PTH208


@pytest.mark.parametrize("state", [State.FAILED, State.SHUTDOWN, State.COMPLETE, None])
async def test_link_is_removed_once_no_task_replaces_the_last_one(node, state):
    local = node.add("a")
    await node.links.update()
    local.status.state, local.should_run = state or State.RUNNING, False
    if state is None:
        node.tasks.clear()
    assert ("a", "") == (await node.linked(), await node.linked_later())


async def test_link_waits_for_a_replacement_or_a_local_restart(node):
    old = node.add("a")
    await node.links.update()
    old.status.state = State.FAILED
    assert "a" == await node.linked_later()
    old.should_run = False
    await node.links.update()
    node.add("b", State.READY).should_run = False
    assert "a" == await node.linked_later()


async def test_link_of_an_earlier_agent_is_removed(node):
    node.add("a")
    await node.links.update()
    assert "" == await Node(node.dirs).linked_later()


async def test_link_of_a_job_outlasts_its_run(node):
    node.add("a", State.COMPLETE, is_job=True).should_run = False
    assert "a" == await node.linked_later()


async def test_tasks_are_not_examined_until_one_has_a_release(node):
    async def changes():
        node.add("", name="plain")
        yield
        assert 0 == update.call_count
        node.add("a")
        yield

    links = CurrentLinks(node.dirs, lambda: node.tasks, SystemClock())
    with mock.patch.object(links, "update", wraps=links.update) as update:
        await links.run(changes(), lambda: None)
    assert ["web"] == list(links.read())
