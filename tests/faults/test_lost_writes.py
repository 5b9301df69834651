"""The helpers that change files, on a disk that loses its unsynced writes."""

import contextlib
import subprocess
import threading

import pytest

from swarmd.state import task_dirs
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir, make_directory, remove_file
from swarmd.system.files.flushing import flush_user_files
from tests.support.faults import power
from workers.agent.data.directories import Directory

pytestmark = pytest.mark.faults


class Mount:
    def __init__(self, disk, path):
        self.disk, self.path = disk, path
        path.mkdir(parents=True, exist_ok=True)
        self._mount()

    def _mount(self):
        subprocess.run(["mount", "-o", "loop", self.disk.image, self.path], check=True)

    def unmount(self):
        subprocess.run(["umount", self.path], check=True)
        self.disk.wait_until_released()

    def sync(self):
        subprocess.run(["sync", "-f", self.path], check=True)

    def cut_power(self):
        self.disk.stop(self.path)
        self.unmount()
        self._mount()


@pytest.fixture(params=power.KINDS)
def mount(request, tmp_path):
    if reason := power.unmet_requirement():
        pytest.skip(reason)
    (disk := power.Disk(tmp_path / "image", request.param)).format()
    with contextlib.ExitStack() as stack:

        def mount_at(path):
            stack.callback((mounted := Mount(disk, path)).unmount)
            return mounted

        yield mount_at


def test_new_directory_and_deletion_last(mount, tmp_path):
    disk = mount(tmp_path / "disk")
    make_directory(disk.path / "a/b")
    disk.cut_power()
    (file := disk.path / "a/b/file").touch()
    disk.sync()
    remove_file(file)
    disk.cut_power()
    assert not file.exists()


def test_users_file_lasts_with_the_link_to_it(mount, tmp_path):
    disk = mount(tmp_path / "disk")
    (disk.path / "2").mkdir()
    (disk.path / "2/file").write_text("new")
    (disk.path / "current").symlink_to("2")
    flush_user_files([disk.path / "current/file"])
    disk.cut_power()
    assert (disk.path / "current/file").read_text() == "new"


def test_task_keeps_its_port_and_its_planned_stop(mount, tmp_path):
    disk = mount(tmp_path / "disk")
    (state_dir := StateDir(disk.path)).make()
    dirs = task_dirs.TaskDirs(state_dir)
    dirs.write("t1", "port", b"20001")
    dirs.keep("t1", "port")
    task_dirs.on_disk(lambda: None).result()
    for thread in (each for each in threading.enumerate() if each.name == "flush"):
        thread.join()
    task_dirs.mark_shutdown(state_dir.tasks / "t2")
    disk.cut_power()
    assert dirs.find("t1", "port").read_bytes() == b"20001"
    assert dirs.take_shutdown_mark("t2")


def test_stamp_is_not_ahead_of_a_data_directory_on_its_own_disk(mount, tmp_path):
    (state_dir := StateDir(tmp_path / "state")).make()
    directory = Directory(ArtifactDirs(state_dir), "db.1")
    directory.create()
    disk = mount(directory.path)
    (directory.path / "rows").touch()
    directory.record_state()
    disk.cut_power()
    assert directory.obstacle() is None

    directory.remove()
    disk.cut_power()
    assert not (directory.path / "rows").exists()
