"""Node options from flags, SWARMD_* variables and the configuration file."""

from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from swarmd.cli import options
from swarmd.cli.options import environment, node_config, node_options, with_live_changes
from swarmd.config import NodeConfig
from swarmd.state import locations
from swarmd.state.state_dir import StateDir

DEFAULT = Path("/var/lib/swarmd")
is_member = options._is_member
parsed: list[tuple[NodeConfig, click.Context]] = []


@click.command()
@node_options
@click.pass_context
def probe(ctx: click.Context, **values: object) -> None:
    parsed.append((node_config(values), ctx))


def run(*arguments: str, **variables: str) -> Result:
    return CliRunner().invoke(probe, arguments, env=variables)


def parse(*arguments: str, **variables: str) -> NodeConfig:
    parsed.clear()
    result = run(*arguments, **variables)
    assert 0 == result.exit_code, result.output
    return parsed[0][0]


def parse_error(*arguments: str, **variables: str) -> str:
    result = run(*arguments, **variables)
    assert 2 == result.exit_code
    return result.output


@pytest.fixture(autouse=True)
def _isolate_from_host(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    system = locations.SYSTEM._replace(config=str(tmp_path / "default.toml"))
    monkeypatch.setattr(locations, "SYSTEM", system)
    monkeypatch.setattr(locations, "default", lambda: system)
    monkeypatch.setattr(options, "_is_member", lambda path: is_member(path) and path != DEFAULT)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "swarmd.toml"
    path.write_text('log-level = "error"\nheartbeat-tick = 2\nengine-addr = ["supervisor://"]\n')
    return path


def test_defaults_match_swarmkit():
    config = parse()
    assert Path("/var/lib/swarmd") == config.state_dir
    assert Path("/var/run/swarmd.sock") == config.listen_control_api
    assert "0.0.0.0:4242" == config.listen_remote_api
    assert "info" == config.log_level


def test_election_tick_defaults_to_three_seconds_or_six_heartbeats():
    config = parse()
    assert (0.1, 3.0) == (config.heartbeat_tick, pytest.approx(config.election_tick))
    assert 12.0 == parse("--heartbeat-tick", "2").election_tick


def test_precedence_is_flag_then_variable_then_file(file: Path):
    assert "error" == parse("--config", str(file)).log_level
    assert "warn" == parse("--config", str(file), SWARMD_LOG_LEVEL="warn").log_level
    config = parse("--config", str(file), "--log-level", "debug", SWARMD_LOG_LEVEL="warn")
    assert "debug" == config.log_level


def test_every_option_has_a_variable_and_a_key(tmp_path: Path):
    names = {name.replace("_", "-") for name in NodeConfig.__dataclass_fields__}
    options = {o.opts[0].removeprefix("--") for o in probe.params if isinstance(o, click.Option)}
    assert names <= options
    assert all(
        option.envvar == "SWARMD_" + option.opts[0].removeprefix("--").replace("-", "_").upper()
        for option in probe.params
        if isinstance(option, click.Option)
    )


def test_file_supports_lists_and_numbers(file: Path):
    config = parse("--config", str(file))
    assert ("supervisor://",) == config.engine_addr
    assert 2.0 == config.heartbeat_tick


def test_variable_can_list_several_engines():
    config = parse(SWARMD_ENGINE_ADDR="supervisor:///a supervisor:///b")
    assert ("supervisor:///a", "supervisor:///b") == config.engine_addr


def test_csi_plugin_syntax():
    config = parse("--csi-plugin", "ebs=/run/ebs.sock", "--csi-plugin", "nfs.x=unix:///run/n.sock")
    assert ("ebs=/run/ebs.sock", "nfs.x=/run/n.sock") == config.csi_plugin
    assert config == NodeConfig.from_json(config.to_json())


def test_cluster_member_needs_no_join_token(tmp_path: Path):
    options = ("--state-dir", str(tmp_path), "--join-addr", "10.0.0.1:4242")
    assert "must be used together" in parse_error(*options)
    certificate = StateDir(tmp_path).node_certificate
    certificate.parent.mkdir()
    certificate.touch()
    assert ("10.0.0.1:4242", "") == (parse(*options).join_addr, parse(*options).join_token)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--csi-plugin", "/run/ebs.sock"], "is not NAME=/path/to/plugin.sock"),
        (["--csi-plugin", "a/b=/run/ebs.sock"], "is not NAME=/path/to/plugin.sock"),
        (["--csi-plugin", "ebs="], "is not NAME=/path/to/plugin.sock"),
        (["--csi-plugin", "e=/a", "--csi-plugin", "e=/b"], "plugin e is given twice"),
        (["--listen-remote-api", "4242"], "'4242' is not HOST:PORT"),
        (["--listen-remote-api", "0.0.0.0:70000"], "is not HOST:PORT"),
        (["--log-level", "loud"], "'loud' is not one of"),
        (["--heartbeat-tick", "0"], "0.0 is not in the range"),
        (["--heartbeat-tick", "5", "--election-tick", "5"], "must be more than"),
        (["--heartbeat-tick", "nan"], "must be more than"),
        (["--label", "rack=\udce9"], "is not UTF-8 text"),
        (["--state-dir", ""], "cannot be a directory"),
        (["--join-addr", "10.0.0.1:4242"], "--join-addr and a join token must be used together"),
        (["--join-addr", "10.0.0.1", "--join-token", "t"], "'10.0.0.1' is not HOST:PORT"),
        (["--label", "a b"], "is not key=value"),
        (["--no-such-flag"], "No such option"),
    ],
)
def test_invalid_flag_is_rejected(arguments: list[str], message: str):
    assert message in parse_error(*arguments)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("log-level = ", "Invalid value"),
        ('colour = "red"', "no option is named 'colour'"),
        ('log-level = "loud"', "'loud' is not one of"),
    ],
)
def test_invalid_file_is_rejected(tmp_path: Path, text: str, message: str):
    path = tmp_path / "bad.toml"
    path.write_text(text)
    assert message in parse_error("--config", str(path))


def test_missing_file_is_reported(tmp_path: Path):
    assert "missing.toml" in parse_error("--config", str(tmp_path / "missing.toml"))


def test_explicit_options_are_exported_as_variables(file: Path):
    parse("--config", str(file), "-l", "warn", SWARMD_ENGINE_ADDR="supervisor:///a")
    expected = {
        "SWARMD_CONFIG": str(file),
        "SWARMD_LOG_LEVEL": "warn",
        "SWARMD_ENGINE_ADDR": "supervisor:///a",
    }
    assert expected == environment(parsed[0][1])


def test_list_value_with_a_space_cannot_be_exported(tmp_path: Path):
    parse("--engine-addr", "unix:///my docker.sock")
    with pytest.raises(click.UsageError, match="set it in the --config file"):
        environment(parsed[-1][1])


def test_reload_applies_only_the_log_level(file: Path):
    config = parse("--config", str(file))
    file.write_text('log-level = "debug"\nheartbeat-tick = 9\n')
    reloaded = with_live_changes(config, parsed[0][1])
    assert ("debug", 2.0) == (reloaded.log_level, reloaded.heartbeat_tick)


def test_reload_does_not_override_a_flag(file: Path):
    config = parse("--config", str(file), "--log-level", "warn")
    file.write_text('log-level = "debug"\n')
    assert "warn" == with_live_changes(config, parsed[0][1]).log_level


def test_config_json_round_trip():
    config = parse("--engine-addr", "supervisor:///x", "--hostname", "häuschen")
    assert config == NodeConfig.from_json(config.to_json())


def test_invalid_unlock_key_is_not_echoed():
    output = parse_error("--unlock-key", "hunter2hunter2")
    assert "invalid unlock key" in output
    assert "hunter2" not in output


def test_unlock_key_is_never_exported():
    """`start` would write it into supervisord.conf."""
    parse("--unlock-key", "SWMKEY-1-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8")
    with pytest.raises(click.UsageError, match="swarmd unlock"):
        environment(parsed[0][1])


def test_address_pool_options():
    config = parse(
        *("--default-addr-pool", "10.10.0.0/16", "--default-addr-pool", "192.168.0.0/20"),
        *("--default-addr-pool-mask-length", "26", "--data-path-port", "7777"),
    )
    assert (("10.10.0.0/16", "192.168.0.0/20"), 26, 7777) == (
        config.default_addr_pool,
        config.default_addr_pool_mask_length,
        config.data_path_port,
    )
    assert config == NodeConfig.from_json(config.to_json())
    assert () == parse("--default-addr-pool-mask-length", "26").default_addr_pool


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("--default-addr-pool", "10.10.0.1/16"), "not an IPv4 subnet"),
        (("--default-addr-pool", "fd00::/64"), "not an IPv4 subnet"),
        (("--default-addr-pool", "10.10.0.0/26"), "smaller than one subnet"),
        (
            ("--default-addr-pool", "10.0.0.0/8", "--default-addr-pool", "10.1.0.0/16"),
            "overlaps with another",
        ),
        (("--default-addr-pool-mask-length", "7"), "the pool is 10.0.0.0/8"),
        (("--data-path-port", "80"), "1024<=x<=49151"),
    ],
)
def test_invalid_network_options_are_rejected(arguments: tuple[str, ...], reason: str):
    assert reason in parse_error(*arguments)
