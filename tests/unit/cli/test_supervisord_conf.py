"""The configuration that `swarmd start` makes from the shipped one."""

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
GIVEN = {"SWARMD_LOG_LEVEL": "debug", "SWARMD_HOSTNAME": "50% off, really"}


def rendered(place: Path, variables: dict[str, str] | None = None) -> configparser.RawConfigParser:
    conf = configparser.RawConfigParser()
    conf.read_string(render(SHIPPED, StateDir(place), variables or {}))
    return conf


def test_everything_lies_in_the_state_directory():
    conf = rendered(Path("/srv/one"))
    assert "/srv/one/supervisord.sock" == conf["unix_http_server"]["file"]
    assert "unix:///srv/one/supervisord.sock" == conf["supervisorctl"]["serverurl"]
    assert "/srv/one/supervisord.pid" == conf["supervisord"]["pidfile"]
    values = [value for section in conf.sections() for value in conf[section].values()]
    assert not [value for value in values if "/var/lib/swarmd" in value]


def test_the_production_settings_stay():
    program = rendered(Path("/srv/one"))[f"program:{PROGRAM}"]
    assert ("unexpected", "TERM") == (program["autorestart"], program["stopsignal"])
    assert 30 <= int(program["stopwaitsecs"])
    assert (
        "plugin"
        in rendered(Path("/srv/one"))["rpcinterface:swarmd"]["supervisor.rpcinterface_factory"]
    )


def test_supervisord_reads_it_and_gives_the_program_its_options(tmp_path: Path):
    place = tmp_path / "a state"
    (place / "log").mkdir(parents=True)
    path = tmp_path / "supervisord.conf"
    path.write_text(render(SHIPPED, StateDir(place), GIVEN))
    options = ServerOptions()
    options.realize(["-c", str(path), "-n"])
    (group,) = options.process_group_configs
    (program,) = group.process_configs
    expected = {**GIVEN, "SWARMD_STATE_DIR": str(place)}
    assert expected == {name: program.environment[name] for name in expected}
    assert program.command.endswith("-m swarmd run")


def test_a_percent_sign_in_the_path_is_refused():
    with pytest.raises(click.UsageError, match="percent sign"):
        rendered(Path("/srv/100%"))


def test_an_option_that_the_file_cannot_hold_is_refused():
    with pytest.raises(click.UsageError, match="--config"):
        rendered(Path("/srv/one"), {"SWARMD_HOSTNAME": 'a"b'})


@pytest.mark.parametrize("name", ["My Project #1", "a ;b", "it's, really", "a'b \"c"])
def test_any_directory_and_option_arrives_or_is_refused_by_name(tmp_path: Path, name: str):
    place = StateDir(tmp_path / name)
    (place.root / "log").mkdir(parents=True)
    path = conf_path(place)
    given = {"SWARMD_HOSTNAME": "rack #4", "SWARMD_LABEL": "a=1 #x=1 ;y=2"}
    if '"' in name:
        with pytest.raises(click.UsageError, match="--state-dir"):
            render(SHIPPED, place, given)
        return
    path.write_text(render(SHIPPED, place, given))
    options = ServerOptions()
    options.realize(["-c", str(path), "-n"])
    program = options.process_group_configs[0].process_configs[0]
    expected = {**given, "SWARMD_STATE_DIR": str(place.root)}
    assert expected == {key: program.environment[key] for key in expected}
    assert f"{place.root}/log/swarmd.log" == program.stdout_logfile
    assert f"{place.root}/supervisord.pid" == options.pidfile
    assert expected == options_before(place)


def test_supervisord_runs_as_who_starts_it_whatever_the_environment_says(monkeypatch):
    monkeypatch.setenv("LOGNAME", "nobody")
    monkeypatch.setattr("os.getuid", lambda: 0)
    assert "root" == rendered(Path("/srv/one"))["supervisord"]["user"]
    monkeypatch.setattr("os.getuid", lambda: 1000)
    assert "user" not in rendered(Path("/srv/one"))["supervisord"]


@pytest.mark.parametrize("told", ["127.0.0.1:4242", "127.0.0.1", "[::1]:4242", "::1"])
def test_an_advertised_address_is_kept_as_long_as_the_host_has_it(tmp_path: Path, told: str):
    place = StateDir(tmp_path)
    write_conf(place, {"SWARMD_ADVERTISE_REMOTE_API": told, "SWARMD_HOSTNAME": "one"})
    assert told == last_options(place)["SWARMD_ADVERTISE_REMOTE_API"]
    conf = conf_path(place).read_text()
    moved = re.sub(r"(?m)^(advertises_own_host=).*", r"\g<1>192.0.2.7", conf)
    assert moved != conf
    conf_path(place).write_text(moved)
    assert {"SWARMD_HOSTNAME": "one"} == last_options(place)


def test_an_advertised_address_that_never_was_the_hosts_own_is_kept(tmp_path: Path):
    given = {"SWARMD_ADVERTISE_REMOTE_API": "192.0.2.7:4242"}  # a router's, say
    write_conf(StateDir(tmp_path), given)
    assert given == last_options(StateDir(tmp_path))
