"""The lease guard stops a container without help from the agent."""

import asyncio
import fcntl

import pytest

from swarmd.api import tasks
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import wait
from tests.support.servers.docker_engine import busybox_tar, container_task, docker_daemon
from workers.agent.leases.guard_client import GuardClient
from workers.agent.leases.lease_file import LOCK_NAME

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def daemon():
    with docker_daemon() as daemon:
        yield daemon


@pytest.fixture
def client(daemon):
    with daemon.client() as client:
        client.import_image_from_data(busybox_tar(), repository="busybox", tag="latest")
        yield client


@pytest.fixture
def task(client):
    """Provide an at-most-one task whose container is created and ignores the stop signal."""
    task = container_task("sleep", "1000")
    task.service_annotations.labels["swarmd.node-loss"] = "at-most-one"
    task.service_annotations.labels["swarmd.node-loss.lease"] = "5s"
    client.create_container("busybox", ["sleep", "1000"], name=tasks.name(task))
    return task


@pytest.fixture
def guard(daemon, task, tmp_path):
    """Provide a function that guards the task with a lease of the given number of seconds."""
    state_dir = StateDir(tmp_path)
    state_dir.make()
    client = GuardClient(state_dir, lambda _: daemon.address)

    def add_lease(seconds):
        client.add(task, client.now() + seconds)
        asyncio.run(client.ensure_running())

    yield add_lease
    # Until the lease is released, the guard waits for an engine that may be gone.
    client.remove(task.id)
    with (state_dir.leases / LOCK_NAME).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # blocks until the guard has finished


def start(client, task) -> int:
    client.start(tasks.name(task))
    return client.inspect_container(tasks.name(task))["State"]["Pid"]


def test_container_is_killed_at_the_deadline(client, task, guard):
    pid = start(client, task)
    guard(3)
    wait(lambda: not is_alive(pid), "the container to exit")


def test_container_cannot_start_after_the_deadline(client, task, guard):
    guard(0)
    filters = {"name": tasks.name(task)}
    wait(lambda: not client.containers(all=True, filters=filters), "the container to be removed")
