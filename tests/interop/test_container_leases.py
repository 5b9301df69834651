"""The lease guard stops a container without help from the agent."""

import asyncio

import pytest

from swarmd.api import tasks
from tests.fakes.running_node import is_alive
from tests.support.cluster import wait
from tests.support.docker_engine import busybox_tar, container_task, docker_daemon
from workers.agent.leases.guard_client import GuardClient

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


def guard(daemon, task, directory, seconds):
    client = GuardClient(directory, lambda _: daemon.address)
    client.add(task, client.now() + seconds)
    asyncio.run(client.ensure_running())
    return client


def start(client, task) -> int:
    client.start(tasks.name(task))
    return client.inspect_container(tasks.name(task))["State"]["Pid"]


def test_container_is_killed_at_the_deadline(daemon, client, task, tmp_path):
    pid = start(client, task)
    guard(daemon, task, tmp_path, 3)
    wait(lambda: not is_alive(pid), "the container to exit")


def test_container_cannot_start_after_the_deadline(daemon, client, task, tmp_path):
    guard(daemon, task, tmp_path, 0)
    filters = {"name": tasks.name(task)}
    wait(lambda: not client.containers(all=True, filters=filters), "the container to be removed")
