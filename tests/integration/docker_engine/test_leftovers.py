"""Tests for stopping and removing the containers of a stopped node."""

import asyncio
import contextlib
import time
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from swarmd.cli.containers import clean_up_containers
from swarmd.cli.main import main
from swarmd.errors import UnavailableError
from swarmd.state.state_dir import StateDir
from tests.support.objects import builders
from tests.support.servers.docker_engine import (
    DockerEngine,
    docker_engine,
    make_dependencies,
    secret_file,
    state_directory,
)
from workers.agent.common.problems import Problems
from workers.agent.executors.docker import ownership
from workers.agent.executors.errors import ExecutorError

pytestmark = pytest.mark.timeout(120)

EXITS_ON_USR1 = "trap 'exit 7' USR1; echo ready; while true; do sleep 0.1; done"


async def clean_up(state_dir: StateDir, action: str) -> None:
    await asyncio.to_thread(clean_up_containers, state_dir, action, time.monotonic() + 60)


def container_ids(engine: DockerEngine) -> list[str]:
    with contextlib.closing(engine.daemon.client()) as client:
        label = f"swarmd.node-state={ownership.read_owner(engine.state_dir)}"
        return [
            container["Id"] for container in client.containers(all=True, filters={"label": [label]})
        ]


async def test_stop_uses_the_configured_signal(engine: DockerEngine) -> None:
    options = {"stop_signal": "SIGUSR1", "stop_grace_period": {"seconds": 30}}
    controller = await engine.start_task("sh", "-c", EXITS_ON_USR1, **options)
    await clean_up(engine.state_dir, "stop")
    with pytest.raises(ExecutorError, match="is gone"):  # the exit is not the task's own
        await controller.wait()
    assert 7 == (await controller.container_status()).exit_code
    await controller.remove()


async def test_remove_deletes_containers_and_secrets(engine: DockerEngine) -> None:
    secret = builders.secret("key")
    controller = await engine.start_task(
        "sleep", "1000", secrets=[secret_file(secret)], dependencies=make_dependencies([secret])
    )
    await engine.prepare_task("sleep", "1000", service="other")
    (source,) = (mount["Source"] for mount in (await engine.inspect(controller))["Mounts"])
    await clean_up(engine.state_dir, "remove")
    assert [] == container_ids(engine)
    assert not Path(source).exists()


async def test_containers_of_other_nodes_are_kept(engine: DockerEngine) -> None:
    with state_directory() as other_dir:
        async with docker_engine(engine.daemon, other_dir) as other:
            controller = await other.start_task("sleep", "1000")
            await clean_up(engine.state_dir, "remove")
            assert (await controller.container_status()).pid
            await controller.remove()


async def test_error_names_the_unreachable_engine(engine: DockerEngine) -> None:
    await engine.start_task("sleep", "1000")
    ownership.record_engine(engine.state_dir, "unix:///run/no-such-engine.sock")
    with pytest.raises(UnavailableError, match=r"unix:///run/no-such-engine\.sock"):
        await clean_up(engine.state_dir, "remove")
    assert [] == container_ids(engine)


async def test_cleanup_succeeds_without_an_engine(state_dir: StateDir) -> None:
    await clean_up(state_dir, "remove")


def test_leave_requires_force_if_an_engine_is_unreachable(state_dir: StateDir) -> None:
    ownership.ensure_owner(state_dir, Random(), Problems())
    ownership.record_engine(state_dir, "unix:///run/no-such-engine.sock")
    args = ["leave", f"--state-dir={state_dir.root}"]
    result = CliRunner().invoke(main, args)
    assert 1 == result.exit_code
    assert "unix:///run/no-such-engine.sock: No such file" in result.output
    assert state_dir.container_engines.exists()
    forced = CliRunner().invoke(main, [*args, "--force"])
    assert 0 == forced.exit_code
    assert "Warning: containers are left" in forced.output
    assert not state_dir.container_engines.exists()
