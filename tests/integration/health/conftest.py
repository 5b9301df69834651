"""Fixtures that run a test once with host processes and once with containers."""

import pytest

from tests.support.servers import docker_engine, host_engine
from tests.support.servers.task_runner import TaskRunner


@pytest.fixture(scope="session")
def dockerd():
    with docker_engine.docker_daemon() as daemon:
        yield daemon


@pytest.fixture(params=["host", "docker"])
def daemon(request):
    return request.getfixturevalue("dockerd") if request.param == "docker" else None


@pytest.fixture
async def agent(daemon, tmp_path):
    with (docker_engine if daemon else host_engine).state_directory() as state_dir:
        async with TaskRunner(state_dir, tmp_path, daemon).running() as runner:
            yield runner
