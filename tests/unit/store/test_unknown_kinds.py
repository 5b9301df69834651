"""Tests that data written by a newer swarmd is preserved."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.errors import FailedPreconditionError, UnavailableError
from swarmd.rules.settings import kinds
from swarmd.store import MemoryBackend, Row, Store, WriteTx, backup
from swarmd.store.backend import Backend, Change, Snapshot
from swarmd.store.consistency import decode_objects, find_inconsistencies
from swarmd.store.rows import Contents
from swarmd.store.tables import KIND_BY_NAME, KIND_BY_TABLE, Kind, Table
from swarmd.store.takeover import take_over
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.cli.backups import rooted_cluster
from tests.unit.store.conftest import Reopen

SIDECAR = Row("sidecar", "s1", 1, b"\x0a\x02s1\xff any bytes\x00 at all")


async def seed_backend(backend: Backend, *rows: Row) -> Backend:
    """Write rows directly to the backend, as another version of swarmd would."""
    snapshot = await backend.load()
    await backend.commit(snapshot.version + 1, rows)
    await backend.close()
    return backend


async def test_unknown_kind_survives_writes_and_restart(reopen: Reopen, clock: FakeClock) -> None:
    await seed_backend(reopen(), SIDECAR)
    async with Store(reopen(), clock) as store:
        secret = await store.update(lambda tx: tx.secrets.create(builders.secret("key")))
        async with store.freeze() as snapshot:
            assert SIDECAR in snapshot.rows
    async with Store(reopen(), clock) as store:
        assert secret.id == store.view().secrets.find()[0].id
        assert [SIDECAR] == store.unknown_rows


async def test_unknown_kind_survives_backup_and_restore(clock: FakeClock) -> None:
    async with Store(await seed_backend(MemoryBackend(), SIDECAR), clock) as store:
        await store.update(lambda tx: tx.clusters.create(rooted_cluster()))
        snapshot = backup.take_snapshot(store, clock.now())
    parts = [part.SerializeToString() for part in backup.iter_parts(snapshot)]
    contents = backup.unpack(parts, "the file")
    assert SIDECAR in contents.rows
    assert 1 == contents.info.counts["sidecar"]
    before = Snapshot(contents.info.version, contents.rows)
    assert SIDECAR in take_over(before, "me", clock.now(), "the file").store.rows


async def test_consistency_check_ignores_unknown_kind() -> None:
    snapshot = Snapshot(1, [SIDECAR])
    assert "sidecar" not in " ".join(find_inconsistencies(snapshot))
    assert "sidecar" not in decode_objects(snapshot, "")


async def test_follower_replicates_unknown_kind() -> None:
    contents, changed = Contents(), SIDECAR._replace(version=2, data=b"more")
    assert contents.apply(SIDECAR, "") is None
    assert contents.apply(changed, "") is None
    assert [changed] == contents.unknown_rows
    contents.apply(SIDECAR._replace(data=None), "")
    assert [] == contents.unknown_rows


@given(
    old=st.dictionaries(st.sampled_from("abc"), st.integers(1, 3)),
    new=st.dictionaries(st.sampled_from("abc"), st.integers(1, 3)),
)
async def test_applying_diff_reproduces_snapshot(old: dict[str, int], new: dict[str, int]) -> None:
    def make_snapshot(versions: dict[str, int]) -> Snapshot:
        rows = [
            SIDECAR._replace(id=object_id, version=version)
            for object_id, version in versions.items()
        ]
        rows += [
            Row(
                "secret",
                object_id,
                version,
                api.Secret(id=object_id, meta=_make_meta(version)).SerializeToString(),
            )
            for object_id, version in versions.items()
        ]
        return Snapshot(3, rows)

    contents = Contents()
    await contents.fill(make_snapshot(old), "")
    change: Change = contents.diff(make_snapshot(new))
    for row in change.rows:
        contents.apply(row, "")
    assert sorted(make_snapshot(new).rows) == sorted(contents.snapshot(3).rows)
    assert not contents.diff(make_snapshot(new)).rows


def _make_meta(version: int) -> api.Meta:
    return api.Meta(version=api.Version(index=version))


def manager(name: str, *supported_kinds: str) -> api.Node:
    node = builders.node(name, role=api.NodeRole.MANAGER)
    for kind in supported_kinds:
        node.description.engine.plugins.add(type=kinds.PLUGIN, name=kind)
    return node


SIDECAR_KIND = Kind("sidecar", "sidecars", api.Config, {}, unique=None)


@pytest.fixture
def sidecar(monkeypatch: pytest.MonkeyPatch) -> str:
    """Register a kind that was introduced in a later release."""
    monkeypatch.setitem(kinds.SINCE, "sidecar", "0.2.0")
    monkeypatch.setitem(KIND_BY_TABLE, SIDECAR_KIND.table, SIDECAR_KIND)
    return "sidecar"


def make_transaction(*managers: api.Node) -> WriteTx:
    """Return a transaction on a store that also has a sidecar table."""
    tables: dict[str, Table[Any]] = {**Contents().tables, "sidecar": Table(SIDECAR_KIND)}
    for node in managers:
        tables["node"].put(node)
    return WriteTx(tables, api.Meta())


def create_sidecar(tx: Any) -> api.Config:
    config: api.Config = tx.sidecars.create(api.Config(id="s1"))
    return config


def test_new_kind_is_rejected_while_a_manager_is_too_old(sidecar: str) -> None:
    tx = make_transaction(manager("a", sidecar), manager("b", "task.build"), manager("c"))
    with pytest.raises(FailedPreconditionError, match=r"needs swarmd 0\.2\.0 .*: upgrade b$"):
        tx.run(create_sidecar)
    assert not tx.rows


def test_new_kind_waits_for_a_manager_that_has_not_reported(sidecar: str) -> None:
    with pytest.raises(UnavailableError, match="wait until b has joined"):
        make_transaction(manager("a", sidecar), manager("b")).run(create_sidecar)


def test_new_kind_is_accepted_once_all_managers_support_it(sidecar: str) -> None:
    upgraded = api.NodeDescription()
    kinds.describe(upgraded)
    assert sidecar in [plugin.name for plugin in upgraded.engine.plugins]
    both = make_transaction(manager("a", sidecar), manager("b", sidecar), builders.node("worker"))
    assert "s1" == both.run(create_sidecar).id
    single = make_transaction(manager("a"))
    assert "s1" == single.run(create_sidecar).id


def test_every_added_kind_is_advertised() -> None:
    first = "cluster node service task network secret config extension resource volume"
    description = api.NodeDescription()
    kinds.describe(description)
    advertised = {plugin.name for plugin in description.engine.plugins}
    assert KIND_BY_NAME.keys() - {*first.split(), "breaker", "journal"} <= advertised


async def test_unknown_field_survives_update(reopen: Reopen, clock: FakeClock) -> None:
    field = b"\xaa\x3e\x05later"  # string field 997
    secret = builders.secret("key")
    await seed_backend(reopen(), Row("secret", secret.id, 0, secret.SerializeToString() + field))

    async with Store(reopen(), clock) as store:

        def change(tx):
            copy = tx.secrets.copy(secret.id)
            copy.spec.annotations.labels["a"] = "b"
            return tx.secrets.update(copy)

        await store.update(change)
    backend = reopen()
    snapshot = await backend.load()
    await backend.close()
    assert snapshot.rows[0].data.endswith(field)
