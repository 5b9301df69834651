import pytest

from swarmd import api
from swarmd.errors import UnavailableError
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import Row, TaskFile
from workers.agent.wiring import unseen_exits


@pytest.mark.usefixtures("lingering_user")
async def test_damaged_database_is_not_replaced_by_its_unsaved_rows(tmp_path):
    """The next agent would take those rows for all of its tasks."""
    state_dir, damaged = StateDir(tmp_path), b"x" * 4096
    state_dir.tasks_db.parent.mkdir()
    state_dir.tasks_db.write_bytes(damaged)
    state_dir.make_volatile()
    try:
        row = Row(api.Task(id="a").SerializeToString(), b"", assigned=True)
        TaskFile(state_dir).spill.write({"a": row})
        with pytest.raises(UnavailableError, match="cannot read the task database"):
            await unseen_exits.main(state_dir)
    finally:
        state_dir.remove_volatile()
    assert state_dir.tasks_db.read_bytes() == damaged
