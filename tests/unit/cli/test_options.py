"""What a node is told: flags, SWARMD_* variables, the TOML file; in that order of precedence."""

import json
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from swarmd.cli import options
from swarmd.cli.options import environment, node_config, node_options, with_live_changes
from swarmd.config import NodeConfig
from swarmd.state.state_dir import StateDir

DEFAULT = Path("/var/lib/swarmd")
is_member = options._is_member
seen: list[tuple[NodeConfig, click.Context]] = []


@click.command()
@node_options
@click.pass_context
def probe(ctx: click.Context, **values: object) -> None:
    seen.append((node_config(values), ctx))


def run(*arguments: str, **variables: str) -> Result:
    return CliRunner().invoke(probe, arguments, env=variables)


def told(*arguments: str, **variables: str) -> NodeConfig:
    seen.clear()
    result = run(*arguments, **variables)
    assert 0 == result.exit_code, result.output
    return seen[0][0]


def refused(*arguments: str, **variables: str) -> str:
    result = run(*arguments, **variables)
    assert 2 == result.exit_code
    return result.output


@pytest.fixture(autouse=True)
def _no_settings_of_this_host(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(options, "DEFAULT_CONFIG", tmp_path / "default.toml")
    monkeypatch.setattr(options, "_is_member", lambda path: is_member(path) and path != DEFAULT)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "swarmd.toml"
    path.write_text('log-level = "error"\nheartbeat-tick = 2\nengine-addr = ["supervisor://"]\n')
    return path


def test_the_defaults_are_those_of_the_go_program():
    config = told()
    assert Path("/var/lib/swarmd") == config.state_dir
    assert Path("/var/run/swarmd.sock") == config.listen_control_api
    assert "0.0.0.0:4242" == config.listen_remote_api
    assert "info" == config.log_level


def test_managers_elect_another_within_a_second_and_after_six_heartbeats():
    config = told()
    assert (0.1, 0.6) == (config.heartbeat_tick, pytest.approx(config.election_tick))
    assert 12.0 == told("--heartbeat-tick", "2").election_tick


def test_a_flag_beats_a_variable_beats_the_file(file: Path):
    assert "error" == told("--config", str(file)).log_level
    assert "warn" == told("--config", str(file), SWARMD_LOG_LEVEL="warn").log_level
    given = told("--config", str(file), "--log-level", "debug", SWARMD_LOG_LEVEL="warn")
    assert "debug" == given.log_level


def test_every_option_has_a_variable_and_a_key(tmp_path: Path):
    names = {name.replace("_", "-") for name in NodeConfig.__dataclass_fields__}
    options = {o.opts[0].removeprefix("--") for o in probe.params if isinstance(o, click.Option)}
    assert names <= options
    assert all(
        option.envvar == "SWARMD_" + option.opts[0].removeprefix("--").replace("-", "_").upper()
        for option in probe.params
        if isinstance(option, click.Option)
    )


def test_the_file_gives_lists_and_numbers(file: Path):
    config = told("--config", str(file))
    assert ("supervisor://",) == config.engine_addr
    assert 2.0 == config.heartbeat_tick


def test_many_engines_come_from_one_variable():
    config = told(SWARMD_ENGINE_ADDR="supervisor:///a supervisor:///b")
    assert ("supervisor:///a", "supervisor:///b") == config.engine_addr


def test_a_plugin_is_a_name_and_the_path_of_its_socket():
    config = told("--csi-plugin", "ebs=/run/ebs.sock", "--csi-plugin", "nfs.x=unix:///run/n.sock")
    assert ("ebs=/run/ebs.sock", "nfs.x=/run/n.sock") == config.csi_plugin
    assert config == NodeConfig.from_json(config.to_json())


def test_a_node_of_a_cluster_needs_no_token_to_be_told_where_its_managers_are(tmp_path: Path):
    options = ("--state-dir", str(tmp_path), "--join-addr", "10.0.0.1:4242")
    assert "go together" in refused(*options)
    certificate = StateDir(tmp_path).node_certificate
    certificate.parent.mkdir()
    certificate.touch()
    assert ("10.0.0.1:4242", "") == (told(*options).join_addr, told(*options).join_token)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--csi-plugin", "/run/ebs.sock"], "is not NAME=/path/of/its.sock"),
        (["--csi-plugin", "a/b=/run/ebs.sock"], "is not NAME=/path/of/its.sock"),
        (["--csi-plugin", "ebs="], "is not NAME=/path/of/its.sock"),
        (["--csi-plugin", "e=/a", "--csi-plugin", "e=/b"], "plugin e is given twice"),
        (["--listen-remote-api", "4242"], "'4242' is not HOST:PORT"),
        (["--listen-remote-api", "0.0.0.0:70000"], "is not HOST:PORT"),
        (["--log-level", "loud"], "'loud' is not one of"),
        (["--heartbeat-tick", "0"], "0.0 is not in the range"),
        (["--heartbeat-tick", "5", "--election-tick", "5"], "must be more than"),
        (["--heartbeat-tick", "nan"], "must be more than"),
        (["--label", "rack=\udce9"], "is not UTF-8 text"),
        (["--state-dir", ""], "cannot be a directory"),
        (["--join-addr", "10.0.0.1:4242"], "--join-addr and a join token go together"),
        (["--join-addr", "10.0.0.1", "--join-token", "t"], "'10.0.0.1' is not HOST:PORT"),
        (["--label", "a b"], "is not key=value"),
        (["--no-such-flag"], "No such option"),
    ],
)
def test_a_flag_that_does_not_parse_is_refused_with_a_sentence(arguments: list[str], words: str):
    assert words in refused(*arguments)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("log-level = ", "Invalid value"),
        ('colour = "red"', "no option is named 'colour'"),
        ('log-level = "loud"', "'loud' is not one of"),
    ],
)
def test_a_bad_file_is_named(tmp_path: Path, text: str, words: str):
    path = tmp_path / "bad.toml"
    path.write_text(text)
    assert words in refused("--config", str(path))


def test_a_missing_file_is_named(tmp_path: Path):
    assert "missing.toml" in refused("--config", str(tmp_path / "missing.toml"))


def test_what_was_given_can_be_given_on(file: Path):
    told("--config", str(file), "-l", "warn", SWARMD_ENGINE_ADDR="supervisor:///a")
    expected = {
        "SWARMD_CONFIG": str(file),
        "SWARMD_LOG_LEVEL": "warn",
        "SWARMD_ENGINE_ADDR": "supervisor:///a",
    }
    assert expected == environment(seen[0][1])


def test_a_path_with_a_space_comes_by_the_file_alone(tmp_path: Path):
    told("--engine-addr", "unix:///my docker.sock")
    with pytest.raises(click.UsageError, match="put it into the --config file"):
        environment(seen[-1][1])


def test_a_reload_takes_the_log_level_of_the_file(file: Path):
    config = told("--config", str(file))
    file.write_text('log-level = "debug"\nheartbeat-tick = 9\n')
    again = with_live_changes(config, seen[0][1])
    assert ("debug", 2.0) == (again.log_level, again.heartbeat_tick)


def test_a_reload_does_not_overrule_a_flag(file: Path):
    config = told("--config", str(file), "--log-level", "warn")
    file.write_text('log-level = "debug"\n')
    assert "warn" == with_live_changes(config, seen[0][1]).log_level


def test_a_config_survives_the_pipe_to_a_worker():
    config = told("--engine-addr", "supervisor:///x", "--hostname", "häuschen")
    assert config == NodeConfig.from_json(config.to_json())


def test_an_unlock_key_of_another_form_is_refused_without_repeating_it():
    output = refused("--unlock-key", "hunter2hunter2")
    assert "invalid unlock key" in output
    assert "hunter2" not in output


def test_an_unlock_key_is_given_on_to_nobody():
    """`start` would write it into supervisord.conf."""
    told("--unlock-key", "SWMKEY-1-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8")
    with pytest.raises(click.UsageError, match="swarmd unlock"):
        environment(seen[0][1])


def test_a_worker_of_the_first_release_is_told_no_option_that_came_later():
    """It would refuse it, and end the node that has just been put back to that release."""
    released = set(json.loads(told().to_json()))
    assert "control_group" not in released
    assert "wheel" == NodeConfig.from_json(told("--control-group", "wheel").to_json()).control_group


def test_a_new_clusters_networks_come_from_the_pools_that_are_given():
    config = told(
        *("--default-addr-pool", "10.10.0.0/16", "--default-addr-pool", "192.168.0.0/20"),
        *("--default-addr-pool-mask-length", "26", "--data-path-port", "7777"),
    )
    assert (("10.10.0.0/16", "192.168.0.0/20"), 26, 7777) == (
        config.default_addr_pool,
        config.default_addr_pool_mask_length,
        config.data_path_port,
    )
    assert config == NodeConfig.from_json(config.to_json())
    assert ("10.0.0.0/8",) == told("--default-addr-pool-mask-length", "26").default_addr_pool


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        (("--default-addr-pool", "10.10.0.1/16"), "no IPv4 subnet"),
        (("--default-addr-pool", "fd00::/64"), "no IPv4 subnet"),
        (("--default-addr-pool", "10.10.0.0/26"), "smaller than one subnet"),
        (
            ("--default-addr-pool", "10.0.0.0/8", "--default-addr-pool", "10.1.0.0/16"),
            "overlaps with another",
        ),
        (("--default-addr-pool-mask-length", "7"), "the pool is 10.0.0.0/8"),
        (("--data-path-port", "80"), "1024<=x<=49151"),
    ],
)
def test_pools_that_give_no_subnet_are_refused(given: tuple[str, ...], reason: str):
    assert reason in refused(*given)
