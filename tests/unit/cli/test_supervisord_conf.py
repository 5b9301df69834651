"""The supervisord configuration that `swarmd start` generates."""

import configparser
import re
from pathlib import Path

import click
import pytest
from supervisor.options import ServerOptions

from swarmd.cli.last_options import PROGRAM, conf_path, last_options, options_before
from swarmd.cli.supervisord import render, write_conf
from swarmd.state.state_dir import StateDir
from tests.support.paths import ROOT

SHIPPED = (ROOT / "supervisord.conf").read_text()
VARIABLES = {"SWARMD_LOG_LEVEL": "debug", "SWARMD_HOSTNAME": "50% off, really"}


def render_and_parse(
    state_dir: Path, variables: dict[str, str] | None = None
) -> configparser.RawConfigParser:
    conf = configparser.RawConfigParser()
    conf.read_string(render(SHIPPED, StateDir(state_dir), variables or {}))
    return conf


def test_all_paths_are_in_the_state_directory():
    conf = render_and_parse(Path("/srv/one"))
    assert "/srv/one/supervisord.sock" == conf["unix_http_server"]["file"]
    assert "unix:///srv/one/supervisord.sock" == conf["supervisorctl"]["serverurl"]
    assert "/srv/one/supervisord.pid" == conf["supervisord"]["pidfile"]
    values = [value for section in conf.sections() for value in conf[section].values()]
    assert not [value for value in values if "/var/lib/swarmd" in value]


def test_production_settings_are_preserved():
    program = render_and_parse(Path("/srv/one"))[f"program:{PROGRAM}"]
    assert ("unexpected", "TERM") == (program["autorestart"], program["stopsignal"])
    assert 30 <= int(program["stopwaitsecs"])
    assert (
        "plugin"
        in render_and_parse(Path("/srv/one"))["rpcinterface:swarmd"][
            "supervisor.rpcinterface_factory"
        ]
    )


def test_supervisord_passes_the_options_to_swarmd(tmp_path: Path):
    state_dir = tmp_path / "a state"
    (state_dir / "log").mkdir(parents=True)
    path = tmp_path / "supervisord.conf"
    path.write_text(render(SHIPPED, StateDir(state_dir), VARIABLES))
    options = ServerOptions()
    options.realize(["-c", str(path), "-n"])
    (group,) = options.process_group_configs
    (program,) = group.process_configs
    expected = {**VARIABLES, "SWARMD_STATE_DIR": str(state_dir)}
    assert expected == {name: program.environment[name] for name in expected}
    assert program.command.endswith("-m swarmd run")


def test_percent_sign_in_path_is_rejected():
    with pytest.raises(click.UsageError, match="percent sign"):
        render_and_parse(Path("/srv/100%"))


def test_path_that_is_not_utf8_is_rejected():
    with pytest.raises(click.UsageError, match="is not UTF-8 text"):
        render_and_parse(Path("/srv/caf\udce9"))


def test_quote_in_option_is_rejected():
    with pytest.raises(click.UsageError, match="--config"):
        render_and_parse(Path("/srv/one"), {"SWARMD_HOSTNAME": 'a"b'})


@pytest.mark.parametrize("name", ["My Project #1", "a ;b", "it's, really", "a'b \"c"])
def test_special_characters_round_trip_or_are_rejected(tmp_path: Path, name: str):
    state_dir = StateDir(tmp_path / name)
    (state_dir.root / "log").mkdir(parents=True)
    path = conf_path(state_dir)
    variables = {"SWARMD_HOSTNAME": "rack #4", "SWARMD_LABEL": "a=1 #x=1 ;y=2"}
    if '"' in name:
        with pytest.raises(click.UsageError, match="--state-dir"):
            render(SHIPPED, state_dir, variables)
        return
    path.write_text(render(SHIPPED, state_dir, variables))
    options = ServerOptions()
    options.realize(["-c", str(path), "-n"])
    program = options.process_group_configs[0].process_configs[0]
    expected = {**variables, "SWARMD_STATE_DIR": str(state_dir.root)}
    assert expected == {key: program.environment[key] for key in expected}
    assert f"{state_dir.root}/log/swarmd.log" == program.stdout_logfile
    assert f"{state_dir.root}/supervisord.pid" == options.pidfile
    assert expected == options_before(state_dir)


def test_user_comes_from_the_uid_not_the_environment(monkeypatch):
    monkeypatch.setenv("LOGNAME", "nobody")
    monkeypatch.setattr("os.getuid", lambda: 0)
    assert "root" == render_and_parse(Path("/srv/one"))["supervisord"]["user"]
    monkeypatch.setattr("os.getuid", lambda: 1000)
    assert "user" not in render_and_parse(Path("/srv/one"))["supervisord"]


@pytest.mark.parametrize("address", ["127.0.0.1:4242", "127.0.0.1", "[::1]:4242", "::1"])
def test_advertised_address_expires_when_the_host_loses_it(tmp_path: Path, address: str):
    state_dir = StateDir(tmp_path)
    write_conf(state_dir, {"SWARMD_ADVERTISE_REMOTE_API": address, "SWARMD_HOSTNAME": "one"})
    assert address == last_options(state_dir)["SWARMD_ADVERTISE_REMOTE_API"]
    conf = conf_path(state_dir).read_text()
    moved = re.sub(r"(?m)^(advertises_own_host=).*", r"\g<1>192.0.2.7", conf)
    assert moved != conf
    conf_path(state_dir).write_text(moved)
    assert {"SWARMD_HOSTNAME": "one"} == last_options(state_dir)


def test_external_advertised_address_is_kept(tmp_path: Path):
    variables = {"SWARMD_ADVERTISE_REMOTE_API": "192.0.2.7:4242"}  # for example, a NAT gateway
    write_conf(StateDir(tmp_path), variables)
    assert variables == last_options(StateDir(tmp_path))
