"""Tests for store queries."""

from collections.abc import AsyncIterator

import pytest

from swarmd import api
from swarmd.store import MemoryBackend, Store, WriteTx, by
from swarmd.store.queries import Equals, Query
from swarmd.store.tables import KIND_BY_NAME
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add, edit


def make_spec(secret: str, config: str, network: str) -> api.TaskSpec:
    container = builders.container(
        secrets=[api.SecretReference(secret_id=secret)],
        configs=[api.ConfigReference(config_id=config)],
    )
    networks = [api.NetworkAttachmentConfig(target=network)]
    return api.TaskSpec(container=container, networks=networks)


def populate(tx: WriteTx) -> None:
    spec = make_spec("sec", "cfg", "net")
    web = builders.service("Web", id="s1", task_spec=spec)
    generic = api.TaskSpec(generic=api.GenericRuntimeSpec(kind="VM"))
    tx.services.create(web)
    tx.services.create(builders.service("webby", id="s2", task_spec=generic))
    tx.services.create(builders.service("db", id="t3"))
    tx.tasks.create(builders.task(web, id="t1", slot=1, node_id="n1", state=512))
    tx.tasks.create(builders.task(web, id="t2", slot=2, desired_state=640))
    named = api.Annotations(name="Own.Name")
    tx.tasks.create(builders.task(id="u1", annotations=named, slot=0, node_id="n1"))
    tx.nodes.create(builders.node("Alpha", id="n1", role=api.NodeRole.MANAGER))
    pending = api.NodeSpec(membership=api.NodeSpec.Membership.PENDING)
    tx.nodes.create(builders.node("beta", id="n2", spec=pending))
    tx.nodes.create(api.Node(id="n3"))
    tx.resources.create(builders.resource("volume.v1", id="r1", name="x"))
    tx.resources.create(builders.resource("other", id="r2", name="x"))


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store.update(populate)
        yield store


CASES: list[tuple[str, Query, set[str]]] = [
    ("services", by.name("WEB"), {"s1"}),
    ("services", by.name("we"), set()),
    ("services", by.name_prefix("WE"), {"s1", "s2"}),
    ("services", by.name_prefix(""), {"s1", "s2", "t3"}),
    ("services", by.id_prefix("s"), {"s1", "s2"}),
    ("services", by.id_prefix("s1"), {"s1"}),
    ("services", by.id_prefix("S"), set()),
    ("services", by.runtime("container"), {"s1", "t3"}),
    ("services", by.runtime("vm"), {"s2"}),
    ("services", by.referenced_secret("sec"), {"s1"}),
    ("services", by.referenced_config("cfg"), {"s1"}),
    ("services", by.referenced_network("net"), {"s1"}),
    ("tasks", by.service("s1"), {"t1", "t2"}),
    ("tasks", by.node("n1"), {"t1", "u1"}),
    ("tasks", by.slot("s1", 2), {"t2"}),
    ("tasks", by.desired_state(api.TaskState.SHUTDOWN), {"t2"}),
    ("tasks", by.task_state(api.TaskState.RUNNING), {"t1"}),
    ("tasks", by.name("web.1.T1"), {"t1"}),
    ("tasks", by.name("own.name"), {"u1"}),
    ("tasks", by.name_prefix("web."), {"t1", "t2"}),
    ("tasks", by.referenced_secret("sec"), {"t1", "t2"}),
    ("tasks", by.referenced_config("cfg"), {"t1", "t2"}),
    ("tasks", by.referenced_network("net"), {"t1", "t2"}),
    ("nodes", by.name("alpha"), {"n1"}),
    ("nodes", by.role(api.NodeRole.MANAGER), {"n1"}),
    ("nodes", by.membership(api.NodeSpec.Membership.PENDING), {"n2", "n3"}),
    ("resources", by.kind("volume.v1"), {"r1"}),
    ("resources", by.all_of(by.id_prefix("r"), by.kind("other")), {"r2"}),
    ("tasks", by.any_of(by.node("n1"), by.service("s1")), {"t1", "t2", "u1"}),
    ("tasks", by.all_of(by.node("n1"), by.service("s1")), {"t1"}),
    (
        "tasks",
        by.all_of(by.id_prefix("t"), by.any_of(by.node("n1"), by.slot("s1", 2))),
        {"t1", "t2"},
    ),
    ("tasks", by.any_of(), set()),
    ("tasks", by.all_of(), {"t1", "t2", "u1"}),
]


@pytest.mark.parametrize(("table", "query", "expected"), CASES)
async def test_find_committed_objects(
    store: Store, table: str, query: Query, expected: set[str]
) -> None:
    ids = [obj.id for obj in getattr(store.view(), table).find(query)]
    assert expected == set(ids)
    assert len(expected) == len(ids)


@pytest.mark.parametrize(("table", "query", "expected"), CASES)
async def test_find_uncommitted_objects(table: str, query: Query, expected: set[str]) -> None:
    def change(tx: WriteTx) -> list[str]:
        populate(tx)
        return [obj.id for obj in getattr(tx, table).find(query)]

    async with Store(MemoryBackend(), FakeClock()) as store:
        ids = await store.update(change)
    assert expected == set(ids)
    assert len(expected) == len(ids)


async def test_unknown_index_raises_value_error(store: Store) -> None:
    with pytest.raises(ValueError, match="services cannot be found by slot"):
        store.view().services.find(by.slot("s1", 1))


async def test_count_intersects_two_queries(store):
    is_running = by.task_state(api.TaskState.RUNNING)
    assert 1 == store.view().tasks.count(by.service("s1"), is_running)
    assert 0 == store.view().tasks.count(by.service("s2"), is_running)


@pytest.mark.parametrize("slot", [0, 1])
@pytest.mark.parametrize(
    "change",
    [
        api.Task(slot=2),
        api.Task(node_id="n2"),
        api.Task(service_id="s2"),
        api.Task(annotations=api.Annotations(name="renamed")),
        api.Task(service_annotations=api.Annotations(name="renamed")),
        api.Task(spec=make_spec("sec", "cfg", "net")),
    ],
    ids=["slot", "node", "service", "name", "service name", "spec"],
)
async def test_updated_task_is_found_by_every_index(store: Store, slot: int, change: api.Task):
    task = builders.task(slot=slot, node_id="n1")
    await add(store, task)
    task = await edit(store, task, lambda copy: copy.MergeFrom(change))
    for index, get_keys in KIND_BY_NAME["task"].indexes.items():
        for key in get_keys(task):
            assert task in store.view().tasks.find(Equals(index, key)), index
