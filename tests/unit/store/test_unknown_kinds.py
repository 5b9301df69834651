"""A store that a newer swarmd wrote to: what is not known here is kept as it came."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import kinds
from swarmd.errors import FailedPreconditionError
from swarmd.store import MemoryBackend, Row, Store, WriteTx, backup
from swarmd.store.backend import Backend, Change, Snapshot
from swarmd.store.consistency import decode_objects, find_inconsistencies
from swarmd.store.rows import Contents
from swarmd.store.tables import KIND_BY_NAME, Kind, Table
from swarmd.store.takeover import take_over
from tests.fakes.clock import FakeClock
from tests.support import builders
from tests.unit.cli.backups import rooted_cluster
from tests.unit.store.conftest import Reopen

SIDECAR = Row("sidecar", "s1", 1, b"\x0a\x02s1\xff any bytes\x00 at all")


async def holding(backend: Backend, *rows: Row) -> Backend:
    """Has these rows, as another swarmd left them."""
    loaded = await backend.load()
    await backend.commit(loaded.version + 1, rows)
    await backend.close()
    return backend


async def test_a_store_with_a_kind_of_a_newer_version_works_and_keeps_it(
    reopen: Reopen, clock: FakeClock
) -> None:
    await holding(reopen(), SIDECAR)
    async with Store(reopen(), clock) as store:
        made = await store.update(lambda tx: tx.secrets.create(builders.secret("key")))
        async with store.freeze() as everything:
            assert SIDECAR in everything.rows
    async with Store(reopen(), clock) as store:
        assert made.id == store.view().secrets.find()[0].id
        assert [SIDECAR] == store.unknown_rows


async def test_a_backup_takes_it_along_and_a_restored_cluster_has_it(clock: FakeClock) -> None:
    async with Store(await holding(MemoryBackend(), SIDECAR), clock) as store:
        await store.update(lambda tx: tx.clusters.create(rooted_cluster()))
        taken = backup.take_snapshot(store, clock.now())
    parts = [part.SerializeToString() for part in backup.iter_parts(taken)]
    unpacked = backup.unpack(parts, "the file")
    assert SIDECAR in unpacked.rows
    assert 1 == unpacked.info.counts["sidecar"]
    before = Snapshot(unpacked.info.version, unpacked.rows)
    assert SIDECAR in take_over(before, "me", clock.now(), "the file").store.rows


async def test_it_is_nothing_that_does_not_fit() -> None:
    loaded = Snapshot(1, [SIDECAR])
    assert "sidecar" not in " ".join(find_inconsistencies(loaded))
    assert "sidecar" not in decode_objects(loaded, "")


async def test_a_follower_takes_what_a_newer_leader_writes() -> None:
    contents, changed = Contents(), SIDECAR._replace(version=2, data=b"more")
    assert contents.apply(SIDECAR, "") is None
    assert contents.apply(changed, "") is None
    assert [changed] == contents.unknown_rows
    contents.apply(SIDECAR._replace(data=None), "")
    assert [] == contents.unknown_rows


@given(
    had=st.dictionaries(st.sampled_from("abc"), st.integers(1, 3)),
    has=st.dictionaries(st.sampled_from("abc"), st.integers(1, 3)),
)
async def test_a_follower_that_was_too_far_behind_ends_with_exactly_what_there_is(
    had: dict[str, int], has: dict[str, int]
) -> None:
    def loaded(versions: dict[str, int]) -> Snapshot:
        rows = [SIDECAR._replace(id=one, version=at) for one, at in versions.items()]
        rows += [
            Row("secret", one, at, api.Secret(id=one, meta=_at(at)).SerializeToString())
            for one, at in versions.items()
        ]
        return Snapshot(3, rows)

    contents = Contents()
    await contents.fill(loaded(had), "")
    change: Change = contents.diff(loaded(has))
    for row in change.rows:
        contents.apply(row, "")
    assert sorted(loaded(has).rows) == sorted(contents.snapshot(3).rows)
    assert not contents.diff(loaded(has)).rows


def _at(version: int) -> api.Meta:
    return api.Meta(version=api.Version(index=version))


def manager(name: str, *reads: str) -> api.Node:
    made = builders.node(name, role=api.NodeRole.MANAGER)
    for kind in reads:
        made.description.engine.plugins.add(type=kinds.PLUGIN, name=kind)
    return made


@pytest.fixture
def sidecar(monkeypatch: pytest.MonkeyPatch) -> str:
    """A kind that came with a later release."""
    monkeypatch.setitem(kinds.SINCE, "sidecar", "0.2.0")
    return "sidecar"


def transaction(*managers: api.Node) -> WriteTx:
    """Over a store that has sidecars too."""
    kind = Kind("sidecar", "sidecars", api.Config, {}, unique=None)
    tables: dict[str, Table[Any]] = {**Contents().tables, kind.name: Table(kind)}
    for one in managers:
        tables["node"].put(one)
    return WriteTx(tables, api.Meta())


def make_one(tx: Any) -> api.Config:
    made: api.Config = tx.sidecars.create(api.Config(id="s1"))
    return made


def test_a_new_kind_is_not_written_while_a_manager_is_too_old_to_read_it(sidecar: str) -> None:
    tx = transaction(manager("a", sidecar), manager("b"), manager("c"))
    with pytest.raises(FailedPreconditionError, match=r"needs swarmd 0\.2\.0 .*: upgrade b, c$"):
        tx.run(make_one)
    assert not tx.rows


def test_a_new_kind_is_written_once_every_manager_reads_it(sidecar: str) -> None:
    upgraded = api.NodeDescription()
    kinds.describe(upgraded)
    assert sidecar in [one.name for one in upgraded.engine.plugins]
    both = transaction(manager("a", sidecar), manager("b", sidecar), builders.node("worker"))
    assert "s1" == both.run(make_one).id
    alone = transaction(manager("a"))
    assert "s1" == alone.run(make_one).id


def test_every_kind_says_since_when_it_exists() -> None:
    assert KIND_BY_NAME.keys() <= kinds.SINCE.keys()


async def test_a_field_of_a_newer_version_survives_a_change(
    reopen: Reopen, clock: FakeClock
) -> None:
    field = b"\xaa\x3e\x05later"  # number 997, text
    one = builders.secret("key")
    await holding(reopen(), Row("secret", one.id, 0, one.SerializeToString() + field))

    async with Store(reopen(), clock) as store:

        def change(tx):
            own = tx.secrets.copy(one.id)
            own.spec.annotations.labels["a"] = "b"
            return tx.secrets.update(own)

        await store.update(change)
    loaded = await reopen().load()
    assert loaded.rows[0].data.endswith(field)
