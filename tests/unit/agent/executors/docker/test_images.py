"""Whether a task's image is pulled."""

import pytest

from workers.agent.executors.docker import images


@pytest.mark.parametrize(("value", "pulls"), [("", True), ("1", False)])
async def test_offline_variable_disables_pulls(monkeypatch, value, pulls):
    monkeypatch.setenv("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE", value)
    assert await images.needs_pull(None, "app:latest") is pulls
