"""Tests for the location, names and ownership of secret and config files."""

import errno
import os
from pathlib import Path

import pytest

from swarmd import api
from swarmd.system.files import memory_directory as memory
from tests.support.objects import builders
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.payloads import Payloads
from workers.agent.executors.supervisor import credentials
from workers.agent.executors.supervisor.account import Account
from workers.agent.executors.supervisor.credentials import Credential, CredentialStore

ACCOUNT = Account(uid=os.getuid(), gid=os.getgid(), groups=(), name="me", home="/")
FILE = Credential("key", b"data", 0o400, os.getuid(), os.getgid())


@pytest.fixture
def tmpfs(tmp_path, monkeypatch) -> Path:
    """Provide a directory that is treated as a tmpfs."""
    monkeypatch.setattr(memory, "is_memory_backed", lambda path: path == tmp_path)
    return tmp_path


@pytest.fixture
def store(tmpfs) -> CredentialStore:
    return CredentialStore(Path("/state"), ["/nowhere", str(tmpfs)])


def plan_secrets(*targets: str, account: Account = ACCOUNT, **file) -> list[Credential]:
    """Plan one secret file for each target."""
    secret = builders.secret(data=b"data")
    container = builders.container()
    for target in targets:
        container.secrets.add(secret_id=secret.id, file=api.FileTarget(name=target, **file))
    task = builders.task()
    payloads = Payloads(task, container, api.Node(), Dependencies({secret.id: secret}, {}))
    return credentials.plan(container, payloads, account)


def test_files_are_private_to_the_task_user_by_default():
    account = Account(uid=7, gid=8, groups=(), name="x", home="/")
    (file,) = plan_secrets("a/b", account=account)
    assert ("a/b", 0o400, 7, 8) == (file.target, file.mode, file.uid, file.gid)


@pytest.mark.parametrize("target", ["", ".", "..", "a/../b", "a//b", "a/", "/a", "a\0b"])
def test_invalid_target_is_rejected(target: str):
    with pytest.raises(RejectedError, match="secrets: target"):
        plan_secrets(target)


@pytest.mark.parametrize("targets", [("a", "a"), ("a/b", "a"), ("a", "b/c", "b/c/d")])
def test_conflicting_targets_are_rejected(targets: tuple[str, ...]):
    with pytest.raises(RejectedError, match=r"duplicate target|is also a directory"):
        plan_secrets(*targets)


def test_owner_must_be_numeric():
    with pytest.raises(RejectedError, match="owner root is not a number"):
        plan_secrets("a", uid="root")


def test_non_root_agent_cannot_set_another_owner(monkeypatch):
    monkeypatch.setattr(os, "getuid", lambda: 1000)
    monkeypatch.setattr(os, "getgid", lambda: 1000)
    account = Account(uid=1000, gid=1000, groups=(), name="me", home="/")
    (file,) = plan_secrets("a", account=account, uid="0", gid="0")
    assert (1000, 1000) == (file.uid, file.gid)
    with pytest.raises(RejectedError, match="only root can set the owner to 7"):
        plan_secrets("a", account=account, uid="7")


def test_repr_omits_the_data():
    assert "data" not in repr(FILE)


def test_write_is_rejected_without_a_tmpfs(tmp_path):
    store = CredentialStore(Path("/state"), [str(tmp_path)])
    with pytest.raises(RejectedError, match=f"none of {tmp_path} is a tmpfs"):
        store.write("t", [FILE], ACCOUNT)
    assert [] == list(tmp_path.iterdir())


@pytest.mark.parametrize(("path", "is_memory"), [("/dev/shm", True), ("/proc", False)])
def test_tmpfs_detection(path: str, is_memory: bool):
    assert is_memory == memory.is_memory_backed(Path(path))


def test_files_are_replaced_and_discarded(store, tmpfs):
    store.write("t", [FILE, Credential("old", b"", 0o400, FILE.uid, FILE.gid)], ACCOUNT)
    store.write("t", [FILE], ACCOUNT)
    directory = store.directory("t")
    assert ["key"] == [path.name for path in directory.iterdir()]
    assert (0o500, 0o711) == tuple(
        path.stat().st_mode & 0o7777 for path in (directory, directory.parent)
    )
    store.discard("t")
    assert [] == list(tmpfs.iterdir())
    store.discard("t")


def test_nodes_on_one_host_are_isolated(tmpfs):
    first, second = (CredentialStore(Path(path), [str(tmpfs)]) for path in ("/one", "/other"))
    first.write("t", [FILE], ACCOUNT)
    assert ({"t"}, set()) == (first.task_ids(), second.task_ids())


def test_sweep_keeps_rewritten_files(store):
    store.write("earlier", [FILE], ACCOUNT)
    later = CredentialStore(Path("/state"), [str(store.directory("t").parent.parent)])
    leftover_ids = later.task_ids()
    later.write("earlier", [FILE], ACCOUNT)
    later.sweep(leftover_ids)
    assert {"earlier"} == later.task_ids()


def test_discarded_task_is_forgotten(store):
    store.write("finished-task", [FILE], ACCOUNT)
    store.discard("finished-task")
    assert "finished-task" not in repr(vars(store))


def test_fallback_directory_is_used_if_the_name_is_taken(store, tmpfs, tmp_path_factory):
    foreign = tmp_path_factory.mktemp("theirs")
    (store.directory("t").parent).rmdir()
    taken = tmpfs / store._memory._name
    taken.symlink_to(foreign)
    directory = store.directory("t")
    store.write("t", [FILE], ACCOUNT)
    assert directory == store.directory("t")
    assert ["key"] == [path.name for path in directory.iterdir()]
    assert ({"t"}, []) == (store.task_ids(), list(foreign.iterdir()))
    store.discard("t")
    assert [taken] == list(tmpfs.iterdir())


def test_parents_are_not_listed_for_each_task(store, monkeypatch):
    store.write("earlier", [FILE], ACCOUNT)
    monkeypatch.delattr(Path, "glob")
    store.write("t", [FILE], ACCOUNT)
    store.discard("earlier")
    assert {"t"} == store.task_ids()


def test_reserved_directory_is_not_removed(store):
    store.write("earlier", [FILE], ACCOUNT)
    directory = store.directory("t")
    store.discard("earlier")
    assert directory.parent.is_dir()


def test_discard_does_not_follow_symlinks(store, tmp_path_factory):
    kept = tmp_path_factory.mktemp("kept")
    (kept / "file").touch()
    store.write("t", [FILE], ACCOUNT)
    directory = store.directory("t")
    directory.chmod(0o700)
    (directory / "link").symlink_to(kept)
    store.discard("t")
    assert not directory.exists()
    assert (kept / "file").exists()


def test_failed_write_is_reported_and_cleaned_up(store, tmpfs, monkeypatch):
    def fail_write(directory: Path, file: Credential) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(credentials, "_write", fail_write)
    with pytest.raises(RejectedError, match="No space left on device"):
        store.write("t", [FILE], ACCOUNT)
    assert set() == store.task_ids()


def nested_file(data: bytes) -> Credential:
    return Credential("tls/key", data, 0o440, os.getuid(), os.getgid())


def test_replace_does_not_change_a_file_that_is_open(store):
    store.write("t1", [nested_file(b"old")], ACCOUNT)
    path = store.directory("t1") / "tls/key"
    with path.open("rb") as reader:
        store.replace("t1", [nested_file(b"new")])
        assert (b"old", b"new") == (reader.read(), path.read_bytes())
    assert [0o440, 0o500] == [entry.stat().st_mode & 0o777 for entry in (path, path.parent)]
    assert {"t1"} == store.task_ids()


def test_replace_does_not_follow_a_link_that_the_task_created(store, tmpfs):
    store.write("t1", [FILE], ACCOUNT)
    elsewhere = tmpfs / "elsewhere"
    elsewhere.mkdir()
    store.directory("t1").chmod(0o700)
    (store.directory("t1") / "tls").symlink_to(elsewhere)
    with pytest.raises(RejectedError, match="cannot write"):
        store.replace("t1", [nested_file(b"new")])
    assert [] == list(elsewhere.iterdir())


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
@pytest.mark.parametrize("has_acls", [True, False], ids=["acl", "owned"])
def test_replace_keeps_the_directory_and_its_permissions(store, tmpfs, monkeypatch, has_acls):
    def unsupported(*args):
        raise OSError(errno.ENOTSUP, "no ACLs")

    if not has_acls:
        monkeypatch.setattr(os, "setxattr", unsupported)
    store.write("t", [FILE], Account(uid=7, gid=8, groups=(), name="x", home="/"))
    directory = store.directory("t")
    inode = directory.stat().st_ino
    store.replace("t", [Credential("key", b"new", 0o400, 7, 8)])
    info = directory.stat()
    assert (inode, b"new") == (info.st_ino, (directory / "key").read_bytes())
    assert ((0, 0o40550) if has_acls else (7, 0o40500)) == (info.st_uid, info.st_mode)
    store.discard("t")
    assert [] == list(tmpfs.iterdir())
