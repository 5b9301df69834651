"""Line selection in `swarmd logs`."""

from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from swarmd.cli.logs import logs
from swarmd.cli.node_log import log_path
from swarmd.state.state_dir import StateDir

LINES = [
    "2026-01-01T00:00:00.000Z info    swarmd  node is ready",
    "2026-01-01T00:00:00.000Z info    manager manager serves",
    "2026-01-01T00:00:00.000Z info    agent   registered process=manager",
    '{"time": "…", "level": "info", "process": "manager", "event": "leads"}',
]


@pytest.fixture
def show_logs(tmp_path: Path) -> Callable[..., list[str]]:
    path = log_path(StateDir(tmp_path))
    path.parent.mkdir()
    path.write_text("\n".join(LINES) + "\n")

    def show(*options: str) -> list[str]:
        result = CliRunner().invoke(logs, ["--state-dir", str(tmp_path), *options])
        assert 0 == result.exit_code, result.output
        return result.output.splitlines()

    return show


def test_all_lines_are_shown(show_logs: Callable[..., list[str]]) -> None:
    assert LINES == show_logs()


def test_lines_option_limits_output(show_logs: Callable[..., list[str]]) -> None:
    assert LINES[-2:] == show_logs("-n", "2")
    assert [] == show_logs("-n", "0")


def test_process_filter_matches_text_and_json(
    show_logs: Callable[..., list[str]],
) -> None:
    assert [LINES[1], LINES[3]] == show_logs("--worker", "manager")
    assert [LINES[2]] == show_logs("--worker", "agent")
    assert [LINES[3]] == show_logs("--worker", "manager", "-n", "1")


def test_missing_log_file_is_explained(tmp_path: Path) -> None:
    result = CliRunner().invoke(logs, ["--state-dir", str(tmp_path)])
    assert (1, True) == (result.exit_code, "goes to the terminal" in result.output)


def test_endless_line_is_split(show_logs: Callable[..., list[str]], tmp_path: Path) -> None:
    log_path(StateDir(tmp_path)).write_text("x" * (2 << 20) + "end")
    assert [1 << 20, 3] == [len(line) for line in show_logs("-n", "2")]
