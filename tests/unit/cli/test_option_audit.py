"""Each node option either takes effect or causes a warning."""

import socket

import click
import pytest
from click.testing import CliRunner

from swarmd import api
from swarmd.cli.join_settings import JoinSettings
from swarmd.cli.main import main
from swarmd.cli.options import node_config, source_warnings, with_live_changes
from swarmd.cli.preflight import check_start, parse_options
from swarmd.node.option_warnings import option_warnings
from swarmd.node.plan import NodeFacts
from swarmd.state.state_dir import StateDir
from workers.manager.membership.startup import option_warnings as manager


@pytest.fixture
def parse(tmp_path):
    def parse_file(text):
        (tmp_path / "swarmd.toml").write_text(text)
        return parse_options(StateDir(tmp_path), {"SWARMD_CONFIG": f"{tmp_path}/swarmd.toml"})

    return parse_file


@pytest.mark.parametrize(
    ("value", "expected"), [('""', socket.gethostname()), ('" "', socket.gethostname()), (7, "7")]
)
def test_node_always_has_a_hostname(parse, value, expected):
    assert expected == node_config(parse(f"hostname = {value}").params).hostname


@pytest.mark.parametrize(
    "line",
    [
        'hostname = "a\\nb"',
        'listen-metrics = "localhost"',
        'listen-debug = ":70000"',
        'advertise-remote-api = "tcp://10.0.0.1:4242"',
        'advertise-remote-api = "10.0.0.1:http"',
        "data-path-port = 4789.5",
    ],
)
def test_invalid_value_is_rejected(parse, line):
    with pytest.raises(click.ClickException, match=line.split()[0]):
        parse(line)


@pytest.mark.parametrize("address", ["10.0.0.1", "a.example:1", "fd00::1", "[::1]", "[::1]:4242"])
def test_advertised_address_forms(parse, address):
    assert address == parse(f'advertise-remote-api = "{address}"').params["advertise_remote_api"]


@pytest.mark.parametrize(
    ("role", "text"),
    [
        ("worker", 'listen-debug = ":6060"'),
        ("worker", 'advertise-remote-api = "10.0.0.1"'),
        ("worker", "autolock = true"),
        ("worker", "force-new-cluster = true"),
        ("manager", 'availability = "drain"'),
        ("manager", 'engine-api-tls = "/"'),
        ("manager", 'listen-engine-api = ["none", "/run/a.sock"]'),
        ("manager", 'label = ["a=1", "a=2"]'),
        ("manager", "election-tick = 100"),
        ("manager", 'quota-backend-bytes = 1e9\nstore = "sqlite"'),
    ],
)
def test_option_without_effect_is_reported(parse, role, text):
    (warning,) = option_warnings(node_config(parse(text).params), NodeFacts(role=role))
    assert warning.startswith(f"--{text.split()[0]} ")


@pytest.mark.parametrize(
    "text",
    [
        "autolock = true",
        "data-path-port = 7777",
        'default-addr-pool = "10.9.0.0/16"',
        "default-addr-pool-mask-length = 26",
        'external-ca = "protocol=cfssl,url=https://127.0.0.1"',
    ],
)
def test_creation_option_is_reported_for_an_existing_cluster(parse, text):
    (warning,) = manager.option_warnings(node_config(parse(text).params), api.Cluster())
    assert warning.startswith(f"--{text.split()[0]} has no effect")


def test_creation_option_that_matches_the_cluster_is_not_reported(parse):
    config = node_config(parse("data-path-port = 7777").params)
    assert [] == manager.option_warnings(config, api.Cluster(VXLANUDPPort=7777))


def test_misspelled_variable_gets_a_suggestion(parse, monkeypatch):
    monkeypatch.setenv("SWARMD_LABELS", "a=b")
    assert "SWARMD_LABELS; did you mean SWARMD_LABEL?" in "".join(source_warnings(parse("")))


def test_reload_resets_a_removed_log_level(parse):
    ctx = parse('log-level = "debug"')
    parse("")
    assert "info" == with_live_changes(node_config(ctx.params), ctx).log_level


def test_join_flags_override_the_configuration_file(parse, tmp_path):
    path = parse('join-addr = "127.0.0.1:1"\njoin-token = "old"').params["config"]
    join = JoinSettings("127.0.0.1:2", "new")
    config = check_start(StateDir(tmp_path), {"SWARMD_CONFIG": str(path)}, join)
    assert join == JoinSettings.from_config(config)


@pytest.mark.parametrize("process", ["swarmd", "manager", "etcd", "web", "names"])
def test_logs_selects_any_process_with_its_tracebacks(tmp_path, process):
    expected = (
        f"2026-01-01T00:00:00.000Z ERROR {process} failed\nTraceback (most recent call last):\n"
    )
    (tmp_path / "log").mkdir()
    (tmp_path / "log/swarmd.log").write_text(expected + "2026-01-01T00:00:01.000Z INFO  agent ok\n")
    assert (
        expected == CliRunner().invoke(main, ["logs", f"-d{tmp_path}", "--worker", process]).output
    )
