"""Reading a checkout with the real Git."""

import os
import pwd
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

from swarmd.api.protos.revisions_pb2 import Commit
from swarmd.features import git as reader
from swarmd.features.artifacts.pack import LocalArtifact
from swarmd.features.git import GitError, read_commit
from tests.support.checkouts import commit_all, git
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="not installed: git")
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
OWNER = "games"


@pytest.fixture
def top():
    """Yield a checkout that other users can reach."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o777)
        yield create(Path(name, "shop"))


def create(top):
    (top / "app").mkdir(parents=True)
    (top / "app/run").write_text("one")
    commit_all(top, "Start\n\nWith a body.")
    return top


def head(top, **fields):
    return Commit(id=git(top, "rev-parse", "HEAD"), subject="Start", **fields)


def add_filter(top, command):
    """Have `git status` run a command, as it does for a file with a new time."""
    git(top, "config", "filter.probe.clean", command)
    Path(git(top, "rev-parse", "--absolute-git-dir"), "info/attributes").write_text(
        "run filter=probe"
    )
    os.utime(top / "app/run", (1, 1))


def add_submodule(top):
    source = create(top.parent / "library")
    git(top, "-c", "protocol.file.allow=always", "submodule", "add", source, "library")
    commit_all(top, "Start")
    return top / "library"


def give_away(*paths):
    subprocess.run(["chown", "-R", f"{OWNER}:", *paths], check=True)


@pytest.mark.parametrize("file", ["", "app/run", "new", "app/ignored"])
def test_changes_anywhere_in_the_checkout_count(top, file):
    (top / ".git/info/exclude").write_text("ignored")
    git(top, "config", "status.showUntrackedFiles", "no")
    if file:
        (top / file).write_text("two")
    (top.parent / "current").symlink_to(top / "app")
    expected = head(top, is_dirty=file in ("app/run", "new"))
    assert [*map(read_commit, (top, top / "app", top.parent / "current"))] == [expected] * 3


def test_commands_run_without_the_fork_handlers_that_crash_git():
    script = "import os, swarmd.ctl.daily.deploy; print(os.environ['GRPC_ENABLE_FORK_SUPPORT'])"
    assert subprocess.check_output([sys.executable, "-c", script], env={}) == b"0\n"


def test_directory_without_a_commit(top):
    (top / "untracked").mkdir()
    git(top.parent, "init", "new")
    (top.parent / "new/file").touch()
    git(top.parent / "new", "add", "file")
    for directory in (top.parent, top / "untracked", top.parent / "new", top.parent / "missing"):
        assert read_commit(directory) is None


def test_worktree_has_its_own_commit(top):
    git(top, "worktree", "add", other := top.parent / "other")
    commit_id = commit_all(other, "Other")
    assert (read_commit(top), read_commit(other)) == (
        head(top),
        Commit(id=commit_id, subject="Other"),
    )


def test_submodule(top):
    library = add_submodule(top)
    assert (read_commit(top), read_commit(library)) == (head(top), head(library))
    (library / "app/run").write_text("two")
    assert read_commit(top).is_dirty
    commit_all(library, "Next")
    assert (read_commit(top).is_dirty, read_commit(library).is_dirty) == (True, False)
    git(top, "submodule", "deinit", "--force", "library")
    assert read_commit(top) == head(top)


def test_variables_of_a_hook_are_ignored(top, monkeypatch):
    expected = head(top)
    for name, value in (("DIR", "."), ("INDEX_FILE", "none"), ("WORK_TREE", "/")):
        monkeypatch.setenv(f"GIT_{name}", value)
    assert read_commit(top) == expected


def test_subject_is_bounded_text(top):
    commit_all(top, "é" * 5000)
    git(top, "config", "i18n.logOutputEncoding", "ISO-8859-1")
    assert read_commit(top).subject == "é" * 99 + "…"
    git(top, "commit", "--allow-empty", "--allow-empty-message", "--message=")
    assert read_commit(top).subject == ""


def test_checkout_is_not_written(top):
    git(top, "config", "core.fsmonitor", f"touch {top}/monitored")
    os.utime(top / "app/run", (1, 1))
    before = {path: path.stat().st_mtime_ns for path in top.rglob("*")}
    assert read_commit(top) == head(top)
    assert {path: path.stat().st_mtime_ns for path in top.rglob("*")} == before


def test_hanging_filter_is_killed(top, monkeypatch):
    file, communicate = top.parent / "pid", subprocess.Popen.communicate

    def time_out_once_the_filter_runs(process, timeout):
        assert timeout <= reader._COMMIT_SECONDS
        if "status" in process.args:
            wait(lambda: file.exists() and file.read_text(), "the filter")
            timeout = 0
        return communicate(process, timeout=timeout)

    add_filter(top, f"echo $$ >{file}; exec sleep 600")
    monkeypatch.setattr(subprocess.Popen, "communicate", time_out_once_the_filter_runs)
    with pytest.raises(GitError, match="git status timed out"):
        read_commit(top)
    pid = int(file.read_text())
    wait(lambda: not psutil.pid_exists(pid) or psutil.Process(pid).status() == "zombie")


def test_failures_name_their_cause(top, monkeypatch):
    (top / "app/.git").mkdir()  # Git must not go on to the outer checkout.
    with pytest.raises(GitError, match="not a git repository"):
        read_commit(top / "app")
    monkeypatch.setenv("PATH", str(top))
    with pytest.raises(GitError, match=r"cannot run git in .*: No such file"):
        read_commit(top)


@as_root
@pytest.mark.parametrize("layout", ["own", "subdirectory of root", "submodule of root"])
def test_root_runs_git_as_the_owner(top, monkeypatch, layout):
    owned = add_submodule(top) if layout == "submodule of root" else top
    add_filter(owned, f"id -un >>{top.parent}/users; cat")
    expected = head(top)
    give_away(owned, git(owned, "rev-parse", "--absolute-git-dir"))
    if layout == "subdirectory of root":
        os.chown(top / "app", 0, 0)
    monkeypatch.setenv("SUDO_UID", str(pwd.getpwnam(OWNER).pw_uid))
    assert read_commit(top / "app") == expected
    assert set((top.parent / "users").read_text().split()) == {OWNER}


@as_root
def test_ignored_files_are_listed_as_the_owner(top, monkeypatch):
    """The directory belongs to root, but the configuration is the other user's."""
    (top / "app/.env").write_text("KEY=1")
    (top / ".git/info/exclude").write_text(".env")
    give_away(top)
    os.chown(top / "app", 0, 0)
    monkeypatch.setenv("SUDO_UID", str(pwd.getpwnam(OWNER).pw_uid))
    monkeypatch.setenv("GIT_DIR", ".")
    assert LocalArtifact(top / "app").ignored_by_git() == [".env"]


@as_root
def test_root_refuses_a_foreign_repository_behind_its_own_worktree(top, monkeypatch):
    git(top, "worktree", "add", other := top.parent / "other")
    add_filter(top, f"touch {top.parent}/ran; cat")
    os.utime(other / "app/run", (1, 1))
    give_away(top)
    monkeypatch.setenv("SUDO_UID", str(pwd.getpwnam(OWNER).pw_uid))
    with pytest.raises(GitError, match="dubious ownership"):
        read_commit(other)
    assert not (top.parent / "ran").exists()
