"""Which node a regular user gets without a flag or variable."""

import os
from pathlib import Path

import click
import pytest

from swarmd.cli.options import node_config
from swarmd.cli.preflight import check_values
from swarmd.cli.run import run
from swarmd.ctl import settings
from swarmd.state import locations


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    system = locations.Locations(*(str(tmp_path / name) for name in ("lib", "sock", "toml")))
    monkeypatch.setattr(locations, "SYSTEM", system)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", "a relative path is ignored")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return tmp_path


def config(*flags):
    return node_config(run.make_context("run", list(flags)).params)


def test_personal_node_has_no_public_port(home):
    state_dir = home / ".local/state/swarmd"
    for node in (config(), config(f"--state-dir={state_dir}")):
        assert (node.state_dir, node.listen_remote_api) == (state_dir, "127.0.0.1:0")
        assert settings.select("", {}).socket == str(node.listen_control_api)
    assert settings.select("", {}).first_start == ()


@pytest.mark.parametrize("index", range(3))
def test_any_trace_of_a_system_node_prevents_a_new_personal_one(index):
    Path(locations.SYSTEM[index]).touch()
    assert settings.select("", {}) == settings.Settings(locations.SYSTEM.socket)
    assert str(config().state_dir) == locations.SYSTEM.state_dir


def test_existing_personal_node_wins_and_has_its_own_file(home):
    Path(locations.SYSTEM.config).write_text('hostname = "system"')
    Path(locations.personal().state_dir).mkdir(parents=True)
    (home / "swarmd").mkdir()
    (home / "swarmd/swarmd.toml").write_text('hostname = "own"')
    assert (config().hostname, config("--state-dir=/srv/node").hostname) == ("own", "system")


def test_node_that_was_set_up_by_hand_keeps_its_port():
    flags = f"--state-dir={locations.personal().state_dir}", "--listen-control-api=/srv/s.sock"
    assert config(*flags).listen_remote_api == "0.0.0.0:4242"


def test_root_has_no_personal_node(monkeypatch):
    Path(locations.personal().state_dir).mkdir(parents=True)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert locations.default() is locations.SYSTEM


def test_long_home_directory_gets_advice(home, monkeypatch):
    monkeypatch.setenv("HOME", str(home / ("x" * 87)))
    with pytest.raises(click.ClickException, match="set XDG_STATE_HOME"):
        check_values(config())
