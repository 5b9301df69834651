"""`swarmd store check`, `dump` and `object` on a stopped manager."""

import asyncio
import contextlib
import json
import sqlite3
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from swarmd import api
from swarmd.cli.restore import restore
from swarmd.cli.store import store
from swarmd.errors import ExitStatus
from swarmd.security import data_key, recovery_key, unlock_key
from swarmd.state.state_dir import StateDir
from swarmd.store import Row, SqliteBackend
from tests.support.objects import builders
from tests.unit.cli.backups import KEY, write_backup

SECRET = builders.secret("Key", data=b"hidden")


@pytest.fixture
def state_dir(tmp_path: Path) -> StateDir:
    state_dir = StateDir(tmp_path / "state")
    asyncio.run(write_backup(tmp_path / "backup", SECRET))
    args = ["--state-dir", str(state_dir.root), str(tmp_path / "backup")]
    result = CliRunner().invoke(restore, args, input=recovery_key.encode(KEY))
    assert ExitStatus.CLEAN == result.exit_code, result.output
    return state_dir


def run(state_dir: StateDir, command: str, *args: str, text: str = "") -> Result:
    arguments = [command, "--state-dir", str(state_dir.root), *args]
    return CliRunner().invoke(store, arguments, input=text)


def contents(root: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in root.rglob("*.*") if path.is_file()}


def test_check_accepts_a_consistent_store_without_modifying_it(state_dir: StateDir) -> None:
    before = contents(state_dir.root)
    result = run(state_dir, "check")
    assert (ExitStatus.CLEAN, "") == (result.exit_code, result.stderr)
    assert "3 objects" in result.stdout
    assert result.stdout.endswith(": OK\n")
    assert before.items() <= contents(state_dir.root).items()


def test_check_reports_inconsistencies(state_dir: StateDir) -> None:
    other = builders.secret("key")
    asyncio.run(commit(state_dir, Row("secret", other.id, 0, other.SerializeToString())))
    result = run(state_dir, "check")
    assert ExitStatus.FAILED == result.exit_code
    assert f"secret {other.id}" in result.stdout
    assert "both have the name key" in result.stdout
    assert "1 inconsistent" in result.stdout


async def commit(state_dir: StateDir, row: Row) -> None:
    keys = data_key.ensure_data_keys(state_dir.node_key)
    backend = SqliteBackend(state_dir.store, keys.make_cipher(state_dir.node_key))
    version = (await backend.load()).version
    await backend.commit(version + 1, [row])
    await backend.close()


def test_unknown_kind_is_counted_and_dumped_raw(state_dir: StateDir) -> None:
    asyncio.run(commit(state_dir, Row("sidecar", "s1", 1, b"hidden")))
    result = run(state_dir, "check")
    assert ExitStatus.CLEAN == result.exit_code
    assert "sidecar: 1 not checked, because this kind requires a newer swarmd" in result.stdout
    assert 'sidecar {\n  id: "s1"\n  data: "REDACTED"\n}' in run(state_dir, "dump").stdout
    line = run(state_dir, "dump", "--format=json", "--redact=false").stdout.splitlines()[-1]
    assert {"kind": "sidecar", "object": {"id": "s1", "data": "aGlkZGVu"}} == json.loads(line)


def test_payload_of_an_unknown_type_is_dumped_raw(state_dir: StateDir) -> None:
    payload = {"type_url": "swarmd.roll/1", "value": b"{}"}
    resource = api.Resource(id="r1", kind="note", payload=payload)
    service = api.Service(id="s1", spec={"task": {"generic": {"payload": payload}}})
    for kind, obj in (("resource", resource), ("service", service)):
        asyncio.run(commit(state_dir, Row(kind, obj.id, 1, obj.SerializeToString())))
    result = run(state_dir, "dump", "--format=json")
    assert ExitStatus.CLEAN == result.exit_code, result.exception
    dumped = {row["kind"]: row["object"] for row in map(json.loads, result.stdout.splitlines())}
    raw = {"@type": "swarmd.roll/1", "value": "e30="}
    assert ("note", raw) == (dumped["resource"]["kind"], dumped["resource"]["payload"])
    assert raw == dumped["service"]["spec"]["task"]["generic"]["payload"]


@pytest.mark.parametrize("args", [("check",), ("dump",), ("object", "secret", "key")])
def test_undecodable_object_is_reported(state_dir: StateDir, args: tuple[str, ...]) -> None:
    asyncio.run(commit(state_dir, Row("secret", "odd", 1, b"\xff\xff")))
    result = run(state_dir, *args)
    assert ExitStatus.CANNOT_BOOT == result.exit_code
    (line,) = result.stderr.splitlines()
    assert "secret odd cannot be read" in line


def test_corruption_error_names_the_file_and_row(state_dir: StateDir) -> None:
    with contextlib.closing(sqlite3.connect(state_dir.store)) as connection, connection:
        connection.execute("UPDATE objects SET data = x'00' WHERE id = ?", (SECRET.id,))
    result = run(state_dir, "check")
    assert ExitStatus.CANNOT_BOOT == result.exit_code
    (line,) = result.stderr.splitlines()
    assert line.startswith(f"Error: {state_dir.store} is corrupt")
    assert SECRET.id in line


def test_missing_store_is_reported(tmp_path: Path) -> None:
    result = run(StateDir(tmp_path), "check")
    assert ExitStatus.CANNOT_BOOT == result.exit_code
    assert f"Error: {tmp_path} has no store: is this node a manager?\n" == result.stderr
    assert [] == list(tmp_path.iterdir())


def test_locked_store_requires_the_unlock_key(state_dir: StateDir, tmp_path: Path) -> None:
    key = bytes(range(32))
    keys = data_key.set_unlock_key(state_dir.node_key, key, 1 << 40)
    asyncio.run(reencrypt(state_dir, keys))
    data_key.finish_rotation(state_dir.node_key)
    unlock_key.cache(state_dir.node_key, b"")
    result = run(state_dir, "check")
    assert ExitStatus.CANNOT_BOOT == result.exit_code
    assert "is locked: use --unlock-key-file" in result.stderr
    (tmp_path / "key").write_text(unlock_key.encode(key) + "\n")
    result = run(state_dir, "check", "--unlock-key-file", str(tmp_path / "key"))
    assert ExitStatus.CLEAN == result.exit_code


async def reencrypt(state_dir: StateDir, keys: data_key.DataKeys) -> None:
    backend = SqliteBackend(state_dir.store, keys.make_cipher(state_dir.node_key))
    await backend.load()
    await backend.close()


def test_dump_redacts_secrets_by_default(state_dir: StateDir) -> None:
    result = run(state_dir, "dump", "--format", "json")
    lines = [json.loads(line) for line in result.stdout.splitlines()]
    assert ["cluster", "node", "secret"] == [line["kind"] for line in lines]
    assert "root_ca" not in lines[0]["object"]
    assert SECRET.id == lines[2]["object"]["id"]
    assert "aGlkZGVu" not in result.stdout
    assert "aGlkZGVu" in run(state_dir, "dump", "--format=json", "--redact=false").stdout


def test_dump_filters_by_kind(state_dir: StateDir) -> None:
    result = run(state_dir, "dump", "--kind", "secret")
    assert result.stdout.startswith("secret {\n")
    assert 1 == result.stdout.count("\n}\n")


@pytest.mark.parametrize("reference", [SECRET.id, SECRET.id[:6], "Key", "key"])
def test_object_lookup_by_id_prefix_or_name(state_dir: StateDir, reference: str) -> None:
    result = run(state_dir, "object", "secret", reference)
    assert ExitStatus.CLEAN == result.exit_code
    assert f'id: "{SECRET.id}"' in result.stdout
    assert "REDACTED" in result.stdout
    assert "hidden" in run(state_dir, "object", "secret", reference, "--redact=false").stdout


def test_missing_object_is_reported(state_dir: StateDir) -> None:
    result = run(state_dir, "object", "task", "nothing")
    assert (ExitStatus.FAILED, "Error: task nothing: not found\n") == (
        result.exit_code,
        result.stderr,
    )
