"""Help, version, completion and error handling of the root command."""

import errno
import subprocess
import sys

import pytest
from click.testing import CliRunner

from swarmd import __version__
from swarmd.cli.main import main
from swarmd.cli.node_report import NodeReport


def invoke(*arguments: str) -> str:
    return CliRunner().invoke(main, arguments).output


def test_help_fits_one_screen_without_truncation():
    page = invoke("--help")
    assert len(page.splitlines()) <= 30
    assert "..." not in page.partition("Daily commands:")[2]
    assert "swarmd run --help" in page
    assert "swarmctl" in page


@pytest.mark.parametrize(
    ("typo", "suggestion"),
    [("stat", "status"), ("starts", "start"), ("lgos", "logs"), ("stpo", "stop")],
)
def test_unknown_command_gets_a_suggestion(typo: str, suggestion: str):
    assert f"Did you mean '{suggestion}'?" in invoke(typo)


def test_version_and_help_commands():
    assert f"swarmd {__version__}\n" == invoke("version") == invoke("--version")
    assert invoke("--help") == invoke("help")


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_script(shell: str):
    assert "_SWARMD_COMPLETE" in invoke("completion", shell)


def test_zsh_completion_loads_compinit():
    first, second, *_ = invoke("completion", "zsh").splitlines()
    assert first == "#compdef swarmd"
    assert "compinit" in second


@pytest.mark.parametrize("command", ["start", "stop", "restart", "reload", "unlock", "status"])
def test_permission_error_suggests_another_user(command: str, monkeypatch: pytest.MonkeyPatch):
    def deny(_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied", "/srv/node.json")

    monkeypatch.setattr(NodeReport, "read", deny)
    assert "Error: /srv/node.json belongs to another user: run this as" in invoke(command)


def test_permission_error_of_the_system_node_does_not_suggest_a_personal_one(monkeypatch):
    def deny(_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied", "/var/lib/swarmd/run/node.json")

    monkeypatch.setattr(NodeReport, "read", deny)
    assert invoke("status").endswith("run this as that user (sudo)\n")


def test_starting_the_node_does_not_load_the_parent_process():
    code = (
        "import sys, swarmd.cli.service, swarmd.cli.unit\n"
        "print([name for name in ('asyncio', 'swarmd.node') if name in sys.modules])"
    )
    assert "[]\n" == subprocess.check_output([sys.executable, "-c", code], text=True)
