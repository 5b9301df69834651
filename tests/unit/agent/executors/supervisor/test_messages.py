"""Tests for the serialization and version compatibility of plugin messages."""

import json
from dataclasses import replace

import pytest

from tests.unit.agent.executors.supervisor.settings import SETTINGS
from workers.agent.executors.supervisor.messages import (
    Changes,
    HostInfo,
    PluginInfo,
    ProgramSettings,
    ProgramStatus,
)

STATUS = ProgramStatus(id="t1", namespec="web:1.t1", state="EXITED", ended=True, exit_code=3)


def test_settings_round_trip() -> None:
    assert SETTINGS == ProgramSettings.from_dict(json.loads(json.dumps(SETTINGS.to_dict())))


def test_missing_required_setting_raises() -> None:
    with pytest.raises(TypeError, match="argv"):
        ProgramSettings.from_dict({"id": "t1", "limits": {}})


def test_unsupported_fields_are_detected() -> None:
    older = PluginInfo.current("").settings - {"mounts"}
    assert [] == SETTINGS.unsupported_fields(older)
    assert ["mounts"] == replace(SETTINGS, mounts=[("/a", "/b", False)]).unsupported_fields(older)


def test_unknown_fields_are_ignored() -> None:
    unknown = {"colour": "red"}
    assert SETTINGS == ProgramSettings.from_dict(
        SETTINGS.to_dict() | unknown | {"limits": {"pids": 3} | unknown}
    )
    assert STATUS == ProgramStatus.from_dict(STATUS.to_dict() | unknown)
    info = {"version": "4", "pid": 1, "uid": 0, "boot": "b", "unavailable": {}}
    assert info == HostInfo.from_json(json.dumps(info | unknown)).to_dict()
    plugin = PluginInfo("9.0", frozenset({"id"}))
    assert plugin == PluginInfo.from_json(json.dumps(json.loads(plugin.to_json()) | unknown))
    changes = Changes(boot="b", number=7, whole=True, programs=[STATUS])
    newer = json.loads(changes.to_json()) | unknown | {"programs": [STATUS.to_dict() | unknown]}
    assert changes == Changes.from_json(json.dumps(newer))


def test_changes_round_trip() -> None:
    changes = Changes(boot="b", number=7, whole=True, programs=[STATUS])
    assert changes == Changes.from_json(changes.to_json())
