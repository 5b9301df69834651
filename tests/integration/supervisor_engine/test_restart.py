"""Restarting a host process under the same task ID, and adopting one from an earlier agent."""

import asyncio
import os
import pwd
import shutil
import signal
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels
from tests.support.objects.log_lines import single_lines
from tests.support.servers.health_checks import next_verdict, wait_unhealthy
from tests.support.servers.host_engine import (
    HostEngine,
    eventually,
    first_line,
    host_task,
    wait_exit_error,
)
from workers.agent.executors.errors import GoneError, RejectedError

pytestmark = pytest.mark.timeout(90)


async def test_restart_keeps_logs_and_port(any_engine: HostEngine) -> None:
    script = 'echo "$PORT"; exit 3'
    task = host_task("sh", "-c", script, labels={"swarmd.port": "auto"})
    for _ in range(10):
        await any_engine.controller(task).reset()
        controller = any_engine.controller(task)
        await controller.prepare()
        await controller.start()
        assert (await wait_exit_error(controller)).code == 3
    ports = [
        int(line.data) async for line in single_lines(controller.logs(api.LogSubscriptionOptions()))
    ]
    assert ports == [ports[0]] * 10


async def test_restart_after_supervisord_is_killed(any_engine: HostEngine, tmp_path: Path) -> None:
    script = "test -e ran && exit 7; touch ran; echo up; exec sleep 90"
    controller = await any_engine.start_task("sh", "-c", script, dir=str(tmp_path))
    await first_line(controller)
    os.kill(any_engine.pid, signal.SIGKILL)
    with pytest.raises(GoneError):
        await controller.wait()
    await controller.reset()
    await controller.prepare()
    await controller.start()
    assert (await wait_exit_error(controller)).code == 7


@pytest.mark.parametrize("adopted", [True, False])
async def test_task_stays_healthy_after_its_release_is_deleted(
    engine: HostEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, adopted: bool
) -> None:
    release, checked = tmp_path / "release", tmp_path / "checked"
    release.mkdir()
    (release / "sleep").symlink_to("/bin/sleep")
    (release / "env").write_text(f"CHECKED={checked}\n")
    check = api.HealthConfig(test=["CMD-SHELL", 'echo >>"$CHECKED"'], retries=1)
    check.interval.CopyFrom(times.duration(0.05))
    task = host_task(
        *("./sleep", "90"),
        dir=str(release),
        user=pwd.getpwuid(os.getuid()).pw_name,
        healthcheck=check,
        labels={"swarmd.env-file": f"{release}/env"},
    )
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    assert "healthy" == await next_verdict(controller)
    shutil.rmtree(release)
    monkeypatch.setattr(pwd, "getpwnam", {}.__getitem__)  # The user is deleted too.
    waiting = asyncio.create_task(
        wait_unhealthy(engine.controller(task) if adopted else controller)
    )
    assert await eventually(lambda: waiting.done() or checked.stat().st_size > 3, seconds=60)
    assert not waiting.done(), waiting.exception()
    waiting.cancel()


async def test_manager_recognises_missing_prerequisites(engine: HostEngine) -> None:
    cases: list[tuple[str, dict[str, Any]]] = [
        ("no-such-program", {}),
        ("true", {"dir": "/no/such/directory"}),
        ("true", {"user": "no-such-user"}),
        ("true", {"groups": ["no-such-group"]}),
        ("true", {"labels": {"swarmd.env-file": "/no/such/file"}}),
    ]
    for command, fields in cases:
        task = host_task(command, **fields)
        with pytest.raises(RejectedError, match=r"no.such") as caught:
            await engine.controller(task).prepare()
        task.status.state, task.status.err = api.TaskState.REJECTED, str(caught.value)
        assert tasks.lacks_prerequisite(task)


async def test_dependency_may_create_the_prerequisites(engine: HostEngine, tmp_path: Path) -> None:
    release = tmp_path / "release"
    task = host_task("./show", dir=str(release), labels={"swarmd.env-file": f"{release}/env"})
    task.service_annotations.labels[labels.DEPENDS_ON] = "fetch=completed"
    task.desired_state = api.TaskState.READY
    task.annotations.labels[TaskLabel.REPLACES.key] = "old-task"
    with pytest.raises(RejectedError):
        await engine.controller(task).prepare()

    task.annotations.labels.clear()
    controller = engine.controller(task)
    await controller.prepare()
    release.mkdir()
    (release / "env").write_text("TOKEN=fetched")
    (release / "show").write_text("#!/bin/sh\necho $TOKEN")
    (release / "show").chmod(0o755)
    await controller.start()
    assert await first_line(controller) == b"fetched\n"
