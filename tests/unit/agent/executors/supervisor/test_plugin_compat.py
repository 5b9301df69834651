"""Tasks for a supervisord whose plugin is older than the agent."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from tests.unit.agent.executors.supervisor.test_messages import SETTINGS
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.messages import FIRST_PLUGIN, PluginInfo
from workers.agent.executors.supervisor.plugin_compat import adapt_settings

TODAY = PluginInfo.current("9.0")


def test_today_s_plugin_gets_the_settings_as_they_are() -> None:
    settings = replace(SETTINGS, stop_as_group=True, mounts=[("/csi/1", "/tmp/data", False)])
    assert settings is adapt_settings(settings, TODAY)


def test_what_an_older_plugin_does_anyway_is_not_asked_of_it() -> None:
    assert SETTINGS == adapt_settings(replace(SETTINGS, stop_as_group=True), FIRST_PLUGIN)


def test_what_it_lacks_is_named_with_the_command_that_helps() -> None:
    older = PluginInfo("0.0.9", FIRST_PLUGIN.settings - {"stdin_open"})
    with pytest.raises(
        RejectedError, match=r"^stdin_open: .* swarmd 0\.0\.9; `swarmd stop --tasks`"
    ):
        adapt_settings(replace(SETTINGS, stdin_open=True), older)


@pytest.mark.skipif(os.getuid() != 0, reason="needs root")
def test_it_mounts_volumes_only_where_root_alone_can_put_a_link(tmp_path: Path) -> None:
    roots = replace(SETTINGS, mounts=[("/csi/1", "/srv/new/data", False)])
    assert roots == adapt_settings(roots, FIRST_PLUGIN)
    everybodys = replace(SETTINGS, mounts=[("/csi/1", str(tmp_path / "data"), False)])  # in /tmp
    with pytest.raises(RejectedError, match=r"mounts: .*/data: not only root's"):
        adapt_settings(everybodys, FIRST_PLUGIN)
