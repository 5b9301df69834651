"""A health check that the node cannot start says nothing about the task."""

import os
import resource
import signal
from dataclasses import replace

import pytest

from tests.unit.agent.executors.supervisor.settings import SETTINGS
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.health import HealthCheck
from workers.agent.executors.supervisor.checks import Checks
from workers.agent.executors.supervisor.plugin.child import Child


async def test_shortage_is_not_a_failed_check():
    settings = replace(SETTINGS, file="/bin/true", argv=["true"])
    checks, check, child = Checks(), HealthCheck(("true",)), Child(settings, {}, [])
    try:
        assert (await checks.run(check, child)).passed
        pid = checks._runner._process.pid
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        with pytest.raises(TemporaryError, match="Too many open files"):
            await checks.run(check, child)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        assert (await checks.run(check, child)).passed
    finally:
        await checks.close()


async def test_hung_runner_is_replaced():
    settings = replace(SETTINGS, file="/bin/true", argv=["true"])
    checks, child = Checks(), Child(settings, {}, [])
    try:
        assert (await checks.run(HealthCheck(("true",)), child)).passed
        process = checks._runner._process
        os.kill(process.pid, signal.SIGSTOP)
        with pytest.raises(TemporaryError, match="runner did not respond"):
            await checks.run(HealthCheck(("true",), timeout=0.1), child)
        assert (await checks.run(HealthCheck(("true",)), child)).passed
        assert await process.wait() == -signal.SIGKILL
    finally:
        await checks.close()
