"""Encodings, value types and errors of the configuration and token files."""

from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.cli.options import node_config, node_options
from swarmd.config import NodeConfig
from swarmd.state import locations

parsed: list[NodeConfig] = []


@click.command()
@node_options
def run(**values: object) -> None:
    parsed.append(node_config(values))


@click.command()
@CONFIG_OPTION
@STATE_DIR_OPTION
def status(config: Path | None, state_dir: Path) -> None:
    click.echo(f"{config} {state_dir}")


def read(path: Path, text: str | bytes, command: click.Command = run) -> Result:
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return CliRunner().invoke(command, ["--config", str(path)])


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    system = locations.SYSTEM._replace(config=str(tmp_path / "default.toml"))
    monkeypatch.setattr(locations, "SYSTEM", system)
    monkeypatch.setattr(locations, "default", lambda: system)
    parsed.clear()
    return tmp_path / "swarmd.toml"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_endings(file: Path, encoding: str, end: str):
    text = f'Log-Level = "warn"{end}hostname = "häuschen"{end}'
    result = read(file, text.encode(encoding))
    assert 0 == result.exit_code, result.output
    assert ("warn", "häuschen") == (parsed[0].log_level, parsed[0].hostname)


@pytest.mark.parametrize(
    ("text", "labels"),
    [
        ('label = "zone=a"', ("zone=a",)),
        ('label = ["zone=a", "disk=ssd"]', ("zone=a", "disk=ssd")),
        ('label = {zone = "a", rack = 4}', ("zone=a", "rack=4")),
        ('[label]\nzone = "a"', ("zone=a",)),
    ],
)
def test_labels_can_be_a_string_list_or_table(file: Path, text: str, labels: tuple[str, ...]):
    assert 0 == read(file, text).exit_code
    assert labels == parsed[0].label


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("autolock = 1", "autolock: 1 is neither true nor false"),
        ("hostname = true", "hostname: True is not text"),
        ("hostname = [1]", "hostname: [1] is not text"),
        ("label = [[1]]", "label: [1] is not text"),
        ('label = "a b"', "label: 'a b' is not key=value"),
        ('listen-remote-api = "4242"', "listen-remote-api: '4242' is not HOST:PORT"),
        ('heartbeat-tick = "soon"', "heartbeat-tick: 'soon' is not a valid float"),
        ('log-level = "a"\nlog_level = "b"', "log_level is set twice"),
        ("x = " + "[" * 100_000, "nested too deeply"),
        ("hostname = 'h\u00e4uschen'".encode("latin-1"), "line 1 is not UTF-8 text: save the file"),
        ("hostname = 'a'\n".encode("utf-16-le"), "is not UTF-8 text"),
        ('tea-time = "5"', "no option is named 'tea-time'"),
        (b"#" * (2 << 20), "is larger than 1048576 bytes"),
    ],
)
def test_error_names_the_file_and_key(file: Path, text: str | bytes, message: str):
    result = read(file, text)
    assert 2 == result.exit_code
    assert f"Error: {file}: " in result.output
    assert message in result.output
    assert "SWARMD_" not in result.output


def test_status_only_warns_about_unknown_keys(file: Path):
    result = read(file, 'tea-time = 5\nstate-dir = "/srv/x"', status)
    assert 0 == result.exit_code
    assert "no option is named 'tea-time'" in result.output
    assert f"{file} /srv/x" in result.output


def test_unreadable_default_file_is_ignored(file: Path, monkeypatch):
    def deny(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr(Path, "open", deny)
    result = CliRunner().invoke(run)
    assert 0 == result.exit_code
    assert f"ignored {locations.SYSTEM.config}" in result.output


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_token_file_encodings(file: Path, encoding: str):
    file.write_bytes("SWMTKN-1-x\r\n".encode(encoding))
    arguments = ["--join-addr", "10.0.0.1:4242", "--join-token-file", str(file)]
    assert 0 == CliRunner().invoke(run, arguments).exit_code
    assert "SWMTKN-1-x" == parsed[0].join_token


def test_token_flag_is_stripped_of_bom_and_whitespace():
    arguments = ["--join-addr", "10.0.0.1:4242", "--join-token", "\ufeffSWMTKN-1-x\r"]
    assert 0 == CliRunner().invoke(run, arguments).exit_code
    assert "SWMTKN-1-x" == parsed[0].join_token


def test_oversized_token_file_is_rejected(file: Path):
    file.write_bytes(b"x" * 5_000_000)
    arguments = ["--join-addr", "10.0.0.1:4242", "--join-token-file", str(file)]
    result = CliRunner().invoke(run, arguments)
    assert 2 == result.exit_code
    assert f"{file}: the file is longer than any join token" in result.output
