"""The check that an import's destination is unused."""

import pytest

from swarmd.cli.migration.new_state import require_empty
from swarmd.errors import FailedPreconditionError
from swarmd.state.state_dir import StateDir


@pytest.mark.parametrize("name", ["log", "lost+found"])
def test_new_installation_counts_as_empty(tmp_path, name):
    (tmp_path / name).mkdir()
    require_empty(StateDir(tmp_path))

    (tmp_path / "other").touch()
    with pytest.raises(FailedPreconditionError, match="is not empty"):
        require_empty(StateDir(tmp_path))
