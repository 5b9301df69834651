"""`swarmd restore` creates a state directory, or fails without changing anything."""

import asyncio
import fcntl
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from swarmd.cli.restore import restore
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, ExitStatus
from swarmd.node import Node
from swarmd.node.foreign import refuse_unfinished_restore
from swarmd.security import data_key, recovery_key
from swarmd.security.backup_format import SecretKind
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER
from swarmd.state.state_dir import StateDir
from swarmd.store import Snapshot, SqliteBackend
from swarmd.store.consistency import decode_objects, find_inconsistencies
from tests.support.objects import builders
from tests.unit.cli.backups import KEY, MANAGER_ADDRESS, PASSPHRASE, rooted_cluster, write_backup

ENCODED_KEY = recovery_key.encode(KEY)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "backup"
    asyncio.run(write_backup(path, builders.secret("key", data=b"hidden")))
    return path


@pytest.fixture
def state_dir(tmp_path: Path) -> StateDir:
    return StateDir(tmp_path / "state")


def run(state_dir: StateDir, file: Path, *options: str, text: str = ENCODED_KEY) -> Result:
    arguments = ["--state-dir", str(state_dir.root), *options, str(file)]
    return CliRunner().invoke(restore, arguments, input=text + "\n")


def read_store(state_dir: StateDir) -> Snapshot:
    async def read() -> Snapshot:
        keys = data_key.read_data_keys(state_dir.node_key)
        assert keys is not None
        backend = SqliteBackend(state_dir.store, keys.make_cipher(state_dir.node_key))
        try:
            return await backend.read_snapshot()
        finally:
            await backend.close()

    return asyncio.run(read())


def contents(root: Path) -> dict[str, bytes]:
    return {
        str(item.relative_to(root)): item.read_bytes() for item in root.rglob("*") if item.is_file()
    }


def test_restore_creates_a_single_manager(state_dir: StateDir, file: Path) -> None:
    result = run(state_dir, file)
    assert ExitStatus.CLEAN == result.exit_code, result.output
    snapshot = read_store(state_dir)
    assert [] == find_inconsistencies(snapshot)
    objects = decode_objects(snapshot, "")
    (cluster,) = objects["cluster"].values()
    (node,) = objects["node"].values()
    identity = NodeCertificates.load(state_dir).identity
    assert (node.id, MANAGER, cluster.id) == (
        identity.node_id,
        identity.role,
        identity.cluster_id,
    )
    assert [b"hidden"] == [item.spec.data for item in objects["secret"].values()]
    assert {0o600} == {
        item.stat().st_mode & 0o777 for item in (state_dir.store, state_dir.node_key)
    }


def test_output_lists_contents_and_manager_addresses(state_dir: StateDir, file: Path) -> None:
    output = run(state_dir, file).output
    assert "secret 1" in output
    assert "removed managers (tasks are replaced)" in output
    assert f"workers look for a manager at {MANAGER_ADDRESS}" in output


def test_dry_run_changes_nothing(state_dir: StateDir, file: Path) -> None:
    result = run(state_dir, file, "--dry-run")
    assert ExitStatus.CLEAN == result.exit_code
    assert "secret 1" in result.output
    assert not state_dir.root.exists()


def test_passphrase_decrypts_the_backup(state_dir: StateDir, tmp_path: Path) -> None:
    asyncio.run(write_backup(tmp_path / "b", kind=SecretKind.PASSPHRASE))
    result = run(state_dir, tmp_path / "b", text="guessed")
    assert (ExitStatus.FAILED, f"Error: wrong passphrase for {tmp_path / 'b'}\n") == (
        result.exit_code,
        result.stderr,
    )
    (tmp_path / "pass").write_text(PASSPHRASE + "\r\nmore\r\n", "utf-16")
    result = run(state_dir, tmp_path / "b", "--passphrase-file", str(tmp_path / "pass"), text="")
    assert ExitStatus.CLEAN == result.exit_code


def test_passphrase_with_a_legacy_bom_is_accepted(state_dir: StateDir, tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.unit.cli.backups.PASSPHRASE", f"\ufeff{PASSPHRASE}")
        asyncio.run(write_backup(tmp_path / "b", kind=SecretKind.PASSPHRASE))
    (tmp_path / "pass").write_text(PASSPHRASE, "utf-8-sig")
    from_file = run(
        state_dir, tmp_path / "b", "--dry-run", "--passphrase-file", str(tmp_path / "pass")
    )
    from_stdin = run(state_dir, tmp_path / "b", "--dry-run", text=PASSPHRASE)
    assert [ExitStatus.CLEAN] * 2 == [from_file.exit_code, from_stdin.exit_code]


@pytest.mark.parametrize(
    ("damage", "status", "reason"),
    [
        ("key", ExitStatus.FAILED, "wrong recovery key for"),
        ("cut", ExitStatus.CANNOT_BOOT, "is damaged (it is truncated)"),
        ("bit", ExitStatus.CANNOT_BOOT, "was changed"),
        ("version", ExitStatus.CANNOT_BOOT, "was written by a newer swarmd"),
        ("other", ExitStatus.CANNOT_BOOT, "is not a swarmd backup"),
    ],
)
def test_unusable_backup_is_rejected_without_changes(
    state_dir: StateDir, file: Path, damage: str, status: ExitStatus, reason: str
) -> None:
    data = bytearray(file.read_bytes())
    if damage == "cut":
        del data[-1]
    elif damage == "bit":
        data[-1] ^= 1
    elif damage == "version":
        data[14] = 9
    elif damage == "other":
        data[:] = b"something else"
    file.write_bytes(data)
    result = run(
        state_dir, file, text=recovery_key.encode(bytes(32)) if damage == "key" else ENCODED_KEY
    )
    assert status == result.exit_code
    (line,) = result.stderr.splitlines()
    assert line.startswith(f"Error: {'wrong' if status == ExitStatus.FAILED else file}")
    assert reason in line
    assert not state_dir.root.exists()


def test_existing_node_is_not_overwritten(state_dir: StateDir, file: Path) -> None:
    assert ExitStatus.CLEAN == run(state_dir, file).exit_code
    before = contents(state_dir.root)
    result = run(state_dir, file)
    assert ExitStatus.FAILED == result.exit_code
    assert "already contains a node (certificates, store)" in result.stderr
    assert before == contents(state_dir.root)


def test_force_moves_existing_state_aside(state_dir: StateDir, file: Path) -> None:
    run(state_dir, file)
    (state_dir.root / "swarmd.toml").write_text("stays")
    state_dir.remotes.write_text("[]")
    before = contents(state_dir.root)
    result = run(state_dir, file, "--force")
    assert ExitStatus.CLEAN == result.exit_code, result.output
    (old_state,) = state_dir.root.glob("before-restore-*")
    assert 0o700 == old_state.stat().st_mode & 0o777
    moved = {name for name in before if not name.startswith(("swarmd.lock", "swarmd.toml"))}
    assert {name: before[name] for name in moved} == contents(old_state)
    assert "stays" == (state_dir.root / "swarmd.toml").read_text()
    assert not state_dir.remotes.exists()
    assert [] == find_inconsistencies(read_store(state_dir))


def test_locked_directory_is_not_modified(
    state_dir: StateDir, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmd.node.lock.OWNER_SECONDS", 0.0)
    monkeypatch.setattr("swarmd.node.lock.ORPHAN_SECONDS", 0.0)
    state_dir.root.mkdir()
    with state_dir.lock.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        result = run(state_dir, file)
    assert ExitStatus.FAILED == result.exit_code
    assert "is still locked by subprocesses" in result.stderr
    assert [state_dir.lock] == list(state_dir.root.iterdir())


def test_cluster_without_a_root_key_cannot_be_restored(state_dir: StateDir, tmp_path: Path) -> None:
    cluster = rooted_cluster()
    cluster.root_ca.ca_key = b""
    asyncio.run(write_backup(tmp_path / "b", cluster=cluster))
    result = run(state_dir, tmp_path / "b")
    assert ExitStatus.CANNOT_BOOT == result.exit_code
    assert "has no usable root CA key" in result.stderr
    assert not state_dir.root.exists()


def test_interrupted_restore_is_cleaned_up(state_dir: StateDir, file: Path) -> None:
    (state_dir.root / "restoring" / "store").mkdir(parents=True)
    (state_dir.root / "restoring" / "store" / "swarm.db").write_text("half")
    assert ExitStatus.CLEAN == run(state_dir, file).exit_code
    assert not (state_dir.root / "restoring").exists()
    assert [] == find_inconsistencies(read_store(state_dir))


class PowerCut(BaseException):
    pass


@pytest.mark.parametrize("renames", range(4))
def test_node_never_starts_without_a_cluster_after_an_interruption(state_dir, file, renames):
    assert ExitStatus.CLEAN == run(state_dir, file).exit_code
    rename, done = Path.rename, []

    def rename_until_cut(path, target):
        if path.is_dir():
            if len(done) == renames:
                raise PowerCut
            done.append(path)
        return rename(path, target)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "rename", rename_until_cut)
        with pytest.raises(PowerCut):
            run(state_dir, file, "--force")

    async def start():
        node = Node(NodeConfig(state_dir=state_dir.root))
        await node.start()
        await node.stop()

    if renames:
        with pytest.raises(CannotBootError, match="repeat `swarmd restore --force`"):
            asyncio.run(start())
    else:
        refuse_unfinished_restore(state_dir)
        assert [] == find_inconsistencies(read_store(state_dir))
    next(state_dir.root.glob("before-restore-*")).rename(state_dir.root / "earlier")
    assert ExitStatus.CLEAN == run(state_dir, file, "--force").exit_code
    refuse_unfinished_restore(state_dir)
