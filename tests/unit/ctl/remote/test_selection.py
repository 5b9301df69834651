"""Host addresses, saved contexts, and the precedence of the options that select a cluster."""

import json
import os
import tempfile
from pathlib import Path

import click
import pytest

from swarmd.ctl.main import main
from swarmd.ctl.remote.hosts import Host, parse_hosts
from swarmd.ctl.remote.ssh import runtime_directory
from swarmd.ctl.settings import read_settings
from swarmd.errors import InvalidArgumentError
from tests.support.nodes.cluster import invoke_cli


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return tmp_path / "swarmctl/contexts.json"


def ctl(line: str, status: int = 0) -> str:
    result = invoke_cli(main, "swarmctl", line.split(), "", {})
    assert status == result.returncode, result.stderr
    return result.stderr if status else result.stdout


def default_socket() -> str:
    personal = f"{Path.home()}/.local/state/swarmd/swarmd.sock"
    return personal if os.geteuid() else "/var/run/swarmd.sock"


def selected(flags: str = "") -> str:
    settings = read_settings(main.make_context("swarmctl", [*flags.split(), "ps"]))
    return ",".join(host.name for host in settings.hosts) or settings.socket


@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("ssh://node1", Host("node1")),
        ("ssh://a@example.com@node1:2222", Host("node1", "a@example.com", 2222)),
        ("ssh://[fe80::1%eth0]/my%20run/s.sock", Host("fe80::1%eth0", socket="/my run/s.sock")),
    ],
)
def test_address_round_trips(url: str, host: Host):
    assert (host,) == parse_hosts([url])
    assert url == str(host)


@pytest.mark.parametrize(
    "url",
    [
        *("", "node1", "tcp://node1", "ssh://", "ssh://node1:0", "ssh://node1:65536"),
        *("ssh://-oProxyCommand=id", "ssh://-l@node1", "ssh://$(id)", "ssh://a;b@node1"),
        *("ssh://node1/a%0Ab", "ssh://node1?x=1", "ssh://a:secret@node1"),
    ],
)
def test_invalid_address_is_rejected(url: str):
    with pytest.raises(InvalidArgumentError, match="invalid host") as error:
        parse_hosts([url])
    assert "secret" not in str(error.value)


def test_flags_override_the_environment_and_the_current_context(monkeypatch: pytest.MonkeyPatch):
    ctl("context create prod -H ssh://a -H ssh://b")
    assert default_socket() == selected()
    ctl("context use prod")
    assert "a,b" == selected()
    monkeypatch.setenv("SWARM_SOCKET", "unix:/s")
    assert "/s" == selected()
    assert "c" == selected("-H ssh://c")
    monkeypatch.delenv("SWARM_SOCKET")
    monkeypatch.setenv("SWARM_HOST", "ssh://d, ssh://e")
    assert "d,e" == selected()
    assert "/t" == selected("-s /t")
    assert "a,b" == selected("--context prod")
    assert default_socket() == selected("--context default")


def test_conflicts_are_errors(monkeypatch: pytest.MonkeyPatch):
    with pytest.raises(click.UsageError, match="--host and --socket"):
        selected("-H ssh://a -s /s")
    monkeypatch.setenv("SWARM_CONTEXT", "prod")
    monkeypatch.setenv("SWARM_SOCKET", "/s")
    with pytest.raises(click.UsageError, match="SWARM_CONTEXT and SWARM_SOCKET"):
        selected()


def test_context_lifecycle(file: Path):
    ctl("context create prod -H ssh://ci@a")
    assert "already exists" in ctl("context create prod -H ssh://b", 1)
    assert "invalid context name" in ctl("context create default -H ssh://b", 1)
    assert "'test' not found" in ctl("context use test", 1)
    assert "'test' not found" in ctl("--context test ps", 1)
    ctl("context use prod")
    saved = {"version": 1, "current": "prod", "contexts": {"prod": {"hosts": ["ssh://ci@a"]}}}
    assert saved == json.loads(file.read_text())
    assert ["prod", "*", "ssh://ci@a"] == ctl("context ls").splitlines()[-1].split()
    assert "built in" in ctl("context rm prod default", 1)
    ctl("context rm prod")
    assert "default\n" == ctl("context ls -q")
    assert default_socket() == selected()


@pytest.mark.parametrize(
    ("text", "fix"),
    [
        ("{", "repair or delete it"),
        ('{"version": 1, "current": "a", "contexts": {"a": {"hosts": []}}}', "repair or delete"),
        ('{"version": 2}', "upgrade swarmctl"),
    ],
)
def test_unusable_file_is_neither_ignored_nor_overwritten(file: Path, text: str, fix: str):
    file.parent.mkdir()
    file.write_text(text)
    assert fix in ctl("ps", 1)
    assert fix in ctl("context create prod -H ssh://a", 1)
    assert text == file.read_text()
    assert "/s" == selected("-s /s")
    ctl("version")


def test_accessible_runtime_directory_is_not_used(monkeypatch: pytest.MonkeyPatch):
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        monkeypatch.setenv("XDG_RUNTIME_DIR", first)
        monkeypatch.setenv("TMPDIR", second)
        assert Path(first) == runtime_directory().parent
        runtime_directory().chmod(0o755)
        assert Path(second) == runtime_directory().parent
