"""What agent and plugin tell each other arrives as it was sent."""

import json
from dataclasses import replace

import pytest

from tests.support.legacy_plugin import KNOWN
from workers.agent.executors.supervisor.messages import (
    FIRST_PLUGIN,
    Changes,
    HostInfo,
    Limits,
    PluginInfo,
    ProgramSettings,
    ProgramStatus,
)

SETTINGS = ProgramSettings(
    id="t1",
    group="web",
    name="1.t1",
    file="/bin/echo",
    argv=["echo", "a b", "\u00e9\n\x01"],
    environment={"A": "b=c"},
    directory="/",
    uid=0,
    gid=0,
    groups=[0, 8],
    stdout="/tasks/t1/stdout.log",
    stderr="",
    started_mark="/tasks/t1/started",
    log_bytes=1,
    log_backups=0,
    stop_signal=15,
    grace_seconds=0.5,
    limits=Limits(pids=3),
)
STATUS = ProgramStatus(id="t1", namespec="web:1.t1", state="EXITED", ended=True, exit_code=3)


def test_settings_survive_the_way_to_supervisord() -> None:
    assert SETTINGS == ProgramSettings.from_dict(json.loads(json.dumps(SETTINGS.to_dict())))


def test_settings_without_a_needed_one_are_refused() -> None:
    with pytest.raises(TypeError, match="argv"):
        ProgramSettings.from_dict({"id": "t1", "limits": {}})


def test_a_plugin_of_the_first_release_is_sent_no_setting_that_it_refuses() -> None:
    assert KNOWN == FIRST_PLUGIN.settings
    assert SETTINGS.to_dict().keys() <= KNOWN
    assert "limits" in SETTINGS.to_dict()  # it refuses settings without


def test_a_task_that_needs_more_than_an_old_plugin_knows_is_found_out() -> None:
    older = FIRST_PLUGIN.settings - {"mounts"}
    assert [] == SETTINGS.unsupported_fields(older)
    assert ["mounts"] == replace(SETTINGS, mounts=[("/a", "/b", False)]).unsupported_fields(older)


def test_an_agent_of_the_first_release_is_told_no_fact_that_it_refuses() -> None:
    host = HostInfo(version="4", pid=1, uid=0, boot="b", unavailable={})
    changes = Changes(boot="b", number=7, whole=True, programs=[STATUS])
    assert {"version", "pid", "uid", "boot", "unavailable"} == host.to_dict().keys()
    assert {"boot", "number", "whole", "programs"} == json.loads(changes.to_json()).keys()
    assert " ".join(STATUS.to_dict()) == (
        "id namespec state pid started ended exit_code signal out_of_memory failure started_at"
        " ended_at cgroups"
    )


def test_what_a_newer_version_tells_besides_is_passed_over() -> None:
    more = {"colour": "red"}
    assert SETTINGS == ProgramSettings.from_dict(
        SETTINGS.to_dict() | more | {"limits": {"pids": 3} | more}
    )
    assert STATUS == ProgramStatus.from_dict(STATUS.to_dict() | more)
    told = {"version": "4", "pid": 1, "uid": 0, "boot": "b", "unavailable": {}}
    assert told == HostInfo.from_json(json.dumps(told | more)).to_dict()
    plugin = PluginInfo("9.0", frozenset({"id"}))
    assert plugin == PluginInfo.from_json(json.dumps(json.loads(plugin.to_json()) | more))
    changes = Changes(boot="b", number=7, whole=True, programs=[STATUS])
    newer = json.loads(changes.to_json()) | more | {"programs": [STATUS.to_dict() | more]}
    assert changes == Changes.from_json(json.dumps(newer))


def test_changes_survive_the_way_to_the_agent() -> None:
    changes = Changes(boot="b", number=7, whole=True, programs=[STATUS])
    assert changes == Changes.from_json(changes.to_json())
