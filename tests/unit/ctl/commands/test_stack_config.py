"""Tests for `swarmctl stack config`."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from swarmd.ctl.main import main

FILE = """
services:
  web:
    image: host
    build: .
    command: echo $$HOME ${X:-x}
    env_file: web.env
    ports: ["80:80"]
"""
EXPECTED = """services:
  web:
    command:
    - echo
    - $$HOME
    - x
    environment:
      A: '1'
    image: host
    ports:
    - protocol: tcp
      published: 80
      target: 80
version: '3.13'
"""


def config(*args: str, stdin: str = "") -> Result:
    return CliRunner().invoke(main, ["stack", "config", *args], input=stdin)


@pytest.fixture
def path(tmp_path: Path) -> str:
    (tmp_path / "web.env").write_text("A=1\n")
    (tmp_path / "compose.yml").write_text(FILE)
    return str(tmp_path / "compose.yml")


def test_output_is_interpolated_and_uses_long_syntax(path: str):
    result = config("-c", path)
    assert EXPECTED == result.stdout
    assert "Warning: ignoring unsupported option build (web)\n" == result.stderr


def test_output_round_trips():
    assert EXPECTED == config("-c", "-", stdin=EXPECTED).stdout


def test_paths_are_absolute_if_file_is_in_another_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    text = (
        "services: {web: {image: host, working_dir: ., volumes: [./data:/data, v:/v]}}\n"
        "configs: {c: {file: c.conf}}\n"
    )
    (tmp_path / "compose.yml").write_text(text)
    output = config("-c", str(tmp_path / "compose.yml")).stdout
    assert f"working_dir: {tmp_path}\n" in output
    assert f"source: {tmp_path}/data\n" in output
    assert f"file: {tmp_path}/c.conf\n" in output
    monkeypatch.chdir(tmp_path)
    assert "working_dir: .\n" in config("-c", "compose.yml").stdout


def test_skip_interpolation_keeps_variables(path: str):
    output = config("-c", path, "--skip-interpolation").stdout
    assert "- $$HOME\n" in output
    assert "- ${X:-x}\n" in output


def test_errors_are_reported_on_one_line(path: str):
    result = config("-c", path, "-c", "/nowhere/compose.yml")
    assert 1 == result.exit_code
    assert "Error: cannot read /nowhere/compose.yml: No such file or directory\n" == result.stderr
    assert "Error: standard input:1: must be a mapping" in config("-c", "-", stdin="[]").stderr


def test_environment_overrides_env_files(path: str, tmp_path: Path, monkeypatch):
    (tmp_path / "1.env").write_text("X=first")
    (tmp_path / "2.env").write_text("export X='second'")
    arguments = ("-c", path, f"--env-file={tmp_path}/1.env", f"--env-file={tmp_path}/2.env")
    assert "- second\n" in config(*arguments).stdout
    monkeypatch.setenv("X", "shell")
    assert "- shell\n" in config(*arguments).stdout
    assert "cannot read --env-file none" in config("-c", path, "--env-file=none").stderr
