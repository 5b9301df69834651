"""The directory of the logs that a supervisord.conf sets to AUTO."""

import os
from types import SimpleNamespace

import pytest

from swarmd.ctl.supervisord import log_files


@pytest.mark.parametrize(("mode", "expected"), [(0o755, "logs"), (0o1777, "state/childlogs/app")])
def test_childlogdir_is_used_unless_every_user_can_write_to_it(tmp_path, mode, expected):
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs").chmod(mode)
    config = SimpleNamespace(daemon={"childlogdir": "logs"})
    settings = SimpleNamespace(
        directory=tmp_path, state_dir=tmp_path / "state", stack="app", owner=str(os.getuid())
    )
    assert log_files.choose_directory(config, settings) == tmp_path / expected
