"""Tests for locating a task's executable."""

from pathlib import Path

import pytest

from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.command import find


@pytest.fixture
def tools(tmp_path: Path) -> Path:
    for name, mode in (("run", 0o755), ("data", 0o644)):
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode)
    return tmp_path


def test_name_is_resolved_on_the_task_path(tools: Path) -> None:
    assert f"{tools}/run" == find(["run", "x"], f"/nowhere:relative:{tools}", "/")


def test_relative_path_uses_the_working_directory(tools: Path) -> None:
    assert f"{tools}/run" == find(["./run"], "", str(tools))


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("data", "command: data is not found in "),
        ("./data", "command: ./data is not executable"),
        ("./nothing", "command: ./nothing cannot be run: No such file or directory"),
        ("../", "command: ../ is not a file"),
        ("run me", "command: run me is not found in "),
    ],
)
def test_non_executable_command_is_rejected(tools: Path, name: str, reason: str) -> None:
    with pytest.raises(RejectedError, match=f"^{reason}"):
        find([name], str(tools), str(tools))


def test_quoted_command_line_gets_a_hint(tools: Path) -> None:
    with pytest.raises(RejectedError, match=r"as the program name; .* quotes: host run -v 80$"):
        find(["run -v 80"], str(tools), str(tools))


def test_empty_command_is_rejected() -> None:
    with pytest.raises(RejectedError, match="needs a command or args"):
        find([], "/bin", "/")


def test_invalid_working_directory_is_rejected(tools: Path) -> None:
    with pytest.raises(RejectedError, match=r"^dir: .*/run is not a directory"):
        find(["run"], str(tools), str(tools / "run"))
