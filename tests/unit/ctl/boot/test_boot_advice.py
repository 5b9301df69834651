"""Crontab lines that start a node, and the one that swarmd recommends."""

import os
import subprocess
from pathlib import Path

import pytest

from swarmd.ctl.boot import boot_advice
from swarmd.state import locations

DEFAULT = locations.default().state_dir


@pytest.fixture
def table(tmp_path, monkeypatch):
    """Replace `crontab`, so that the user's own table stays unchanged."""
    script = (
        f'[ "$1" = -l ] && exec cat {tmp_path}/table; text=$(cat); echo "$text" >{tmp_path}/table'
    )
    (tmp_path / "crontab").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "crontab").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return tmp_path / "table"


@pytest.mark.parametrize(
    ("line", "state_dir", "expected"),
    [
        ("@reboot /usr/local/bin/swarmd start >/dev/null 2>&1", DEFAULT, True),
        ("@reboot sleep 5; swarmd start -d '/srv/a b'", "/srv/a b", True),
        ("@reboot swarmd start --state-dir=/srv/a", DEFAULT, False),
        ("@reboot swarmd start", "/srv/a", False),
        ("# @reboot swarmd start", DEFAULT, False),
        ("@daily swarmd start", DEFAULT, False),
        ("@reboot swarmd start web", DEFAULT, False),
    ],
)
def test_line_must_start_this_node(table, line, state_dir, expected):
    table.write_text(f"MAILTO=\n{line}\n")
    assert boot_advice.is_in_crontab(Path(state_dir)) == expected


def test_advice_keeps_the_other_lines(table):
    table.write_text("@daily backup\n")
    subprocess.run(["sh", "-ec", boot_advice.fix(Path("/srv/a b"))], check=True)
    assert boot_advice.is_in_crontab(Path("/srv/a b"))
    assert table.read_text().startswith("@daily backup\n@reboot ")
