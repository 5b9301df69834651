"""A health check that the node cannot start says nothing about the task."""

import os
import resource

import pytest

from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.health import HealthCheck
from workers.agent.executors.supervisor.checks import Checks
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.agent.executors.supervisor.plugin.child import Child


async def test_shortage_is_not_a_failed_check():
    settings = ProgramSettings(
        id="task",
        group="web",
        name="1",
        file="/bin/true",
        argv=["true"],
        environment={},
        directory="/",
        uid=os.getuid(),
        gid=os.getgid(),
        groups=[],
        stdout="",
        stderr="",
        started_mark="",
        log_bytes=0,
        log_backups=0,
        stop_signal=15,
        grace_seconds=0,
    )
    checks, check, child = Checks(), HealthCheck(("true",)), Child(settings, {}, [])
    try:
        assert (await checks.run(check, child)).passed
        pid = checks._runner.pid
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        with pytest.raises(TemporaryError, match="Too many open files"):
            await checks.run(check, child)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        assert (await checks.run(check, child)).passed
    finally:
        await checks.close()
