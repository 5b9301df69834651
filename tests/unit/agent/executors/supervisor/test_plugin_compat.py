"""Tests for adapting settings to a plugin that is older than the agent."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from tests.unit.agent.executors.supervisor.settings import SETTINGS
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.messages import FIRST_PLUGIN, PluginInfo
from workers.agent.executors.supervisor.plugin_compat import adapt_settings

CURRENT_PLUGIN = PluginInfo.current("9.0")


def test_current_plugin_gets_unchanged_settings() -> None:
    settings = replace(SETTINGS, stop_as_group=True, mounts=[("/csi/1", "/tmp/data", False)])
    assert settings is adapt_settings(settings, CURRENT_PLUGIN)


def test_stop_as_group_is_omitted_for_the_first_plugin() -> None:
    assert SETTINGS == adapt_settings(replace(SETTINGS, stop_as_group=True), FIRST_PLUGIN)


def test_unsupported_setting_is_rejected_with_instructions() -> None:
    older = PluginInfo("0.0.9", FIRST_PLUGIN.settings - {"stdin_open"})
    with pytest.raises(
        RejectedError, match=r"^stdin_open: .* swarmd 0\.0\.9; run `swarmd stop --tasks`"
    ):
        adapt_settings(replace(SETTINGS, stdin_open=True), older)


@pytest.mark.skipif(os.getuid() != 0, reason="needs root")
def test_first_plugin_mounts_only_on_root_controlled_paths(tmp_path: Path) -> None:
    safe = replace(SETTINGS, mounts=[("/csi/1", "/srv/new/data", False)])
    assert safe == adapt_settings(safe, FIRST_PLUGIN)
    unsafe = replace(SETTINGS, mounts=[("/csi/1", str(tmp_path / "data"), False)])
    tmp_path.chmod(0o1777)  # like /tmp
    with pytest.raises(RejectedError, match=r"mounts: .*/data: a path that non-root users"):
        adapt_settings(unsafe, FIRST_PLUGIN)
