"""A restart into another version must also work on a damaged node."""

from types import SimpleNamespace

from swarmd.cli import version_change
from swarmd.state.state_dir import StateDir


def test_damaged_task_database_and_absent_manager_do_not_prevent_the_restart(tmp_path):
    state_dir, restarts = StateDir(tmp_path), []
    state_dir.tasks_db.parent.mkdir(parents=True, exist_ok=True)
    state_dir.tasks_db.write_bytes(b"not a database" * 100)
    report = SimpleNamespace(facts={"control_api": str(tmp_path / "missing.sock")})
    with version_change.switching(report, state_dir, 1):
        restarts.append(True)
    assert restarts == [True]
