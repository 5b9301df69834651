"""Stateful tests that compare the store's views, indexes and events with a dict model."""

import asyncio
import functools
from collections.abc import Coroutine
from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from swarmd import api
from swarmd.errors import SwarmError
from swarmd.store import (
    Created,
    Deleted,
    MemoryBackend,
    ReadTx,
    Select,
    Store,
    Updated,
    WriteTx,
    by,
)
from tests.fakes.clock import FakeClock
from tests.unit.store.backends import FailingBackend
from tests.unit.store.changes import (
    IDS,
    NAMES,
    Model,
    Plan,
    RejectedError,
    apply_plan,
    plans,
    to_model,
)


class StoreMachine(RuleBasedStateMachine):
    """A store and its model, subjected to updates, batches, disk failures and restarts."""

    def __init__(self) -> None:
        super().__init__()
        self.runner = asyncio.Runner()
        self.backend = FailingBackend()
        self.model = Model()
        self.run(self.open())

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        return self.runner.run(coroutine)

    async def open(self) -> None:
        self.store = Store(self.backend, FakeClock())
        await self.store.__aenter__()
        self.watched = dict(self.model.objects)
        self.watcher = self.store.watch(Select(api.Service), Select(api.Task))
        await self.watcher.__aenter__()

    def teardown(self) -> None:
        self.run(self.store.__aexit__(None, None, None))
        self.runner.close()

    @rule(plan=plans)
    def update(self, plan: Plan) -> None:
        assert self.apply_to_model(plan) == self.run(self.succeeds(plan))

    @rule(batch_plans=st.lists(plans, max_size=5))
    def batch(self, batch_plans: list[Plan]) -> None:
        expected = [self.apply_to_model(plan) for plan in batch_plans]
        changes = [functools.partial(apply_plan, plan) for plan in batch_plans]
        results = self.run(self.store.batch(changes))
        assert expected == [not isinstance(result, SwarmError) for result in results]

    @rule(plan=plans)
    def fail_commit(self, plan: Plan) -> None:
        self.backend.failing = True
        assert not self.run(self.succeeds(plan))
        self.backend.failing = False

    @rule(plan=plans)
    def read_own_writes(self, plan: Plan) -> None:
        try:
            model = self.model.apply(plan)
        except RejectedError:
            return

        def check_and_abort(tx: WriteTx) -> None:
            apply_plan(plan, tx)
            assert model == to_model(tx)
            check_indexes(tx, model)
            raise RejectedError

        assert not self.run(self.succeeds(check_and_abort))

    @precondition(lambda self: self.model.objects)
    @rule()
    def restart(self) -> None:
        self.run(self.store.__aexit__(None, None, None))
        self.run(self.open())

    @invariant()
    def view_matches_model(self) -> None:
        assert self.model == to_model(self.store.view())
        check_indexes(self.store.view(), self.model)

    @invariant()
    def events_match_model(self) -> None:
        self.run(self.apply_events())
        assert self.model.objects == self.watched

    def apply_to_model(self, plan: Plan) -> bool:
        try:
            self.model = self.model.apply(plan)
        except RejectedError:
            return False
        return True

    async def succeeds(self, change: Any) -> bool:
        run = functools.partial(apply_plan, change) if isinstance(change, Plan) else change
        try:
            await self.store.update(run)
        except SwarmError:
            return False
        return True

    async def apply_events(self) -> None:
        if not self.watcher._events:
            return
        for event in await self.watcher.next():
            match event:
                case Created(object=obj):
                    assert key(obj) not in self.watched
                    self.watched[key(obj)] = value(obj)
                case Updated(object=obj, old=old):
                    assert value(old) == self.watched[key(obj)]
                    self.watched[key(obj)] = value(obj)
                case Deleted(object=obj):
                    assert value(obj) == self.watched.pop(key(obj))


def key(obj: Any) -> tuple[str, str]:
    return ("services" if isinstance(obj, api.Service) else "tasks", obj.id)


def value(obj: Any) -> tuple[str, int]:
    if isinstance(obj, api.Service):
        return (obj.spec.annotations.name, obj.spec.replicated.replicas)
    return (obj.service_id, obj.slot)


def check_indexes(tx: ReadTx, model: Model) -> None:
    """Assert that each index returns the same objects as a full scan, without duplicates."""
    services = {
        object_id: state for (kind, object_id), state in model.objects.items() if kind == "services"
    }
    tasks = {
        object_id: state for (kind, object_id), state in model.objects.items() if kind == "tasks"
    }
    assert (len(services), len(tasks)) == (len(tx.services), len(tx.tasks))
    for name in NAMES:
        lower = name.lower()
        named = [object_id for object_id, (other, _) in services.items() if other.lower() == lower]
        assert sorted(named) == sorted_ids(tx.services.find(by.name(name)))
        in_service = [object_id for object_id, (service, _) in tasks.items() if service == name]
        assert sorted(in_service) == sorted_ids(tx.tasks.find(by.service(name)))
        for slot in range(4):
            in_slot = [object_id for object_id, state in tasks.items() if state == (name, slot)]
            assert sorted(in_slot) == sorted_ids(tx.tasks.find(by.slot(name, slot)))
    for prefix in ("a", "b", IDS[0]):
        prefixed = [object_id for object_id in tasks if object_id.startswith(prefix)]
        assert sorted(prefixed) == sorted_ids(tx.tasks.find(by.id_prefix(prefix)))
    on_node = [object_id for object_id, (_, number) in tasks.items() if number % 2]
    assert sorted(on_node) == sorted_ids(tx.tasks.find(by.node("n1")))
    prefixed = [
        object_id for object_id, (name, _) in services.items() if name.lower().startswith("w")
    ]
    assert sorted(prefixed) == sorted_ids(tx.services.find(by.name_prefix("W")))


def sorted_ids(objects: list[Any]) -> list[str]:
    return sorted(obj.id for obj in objects)


TestStoreMachine = StoreMachine.TestCase
TestStoreMachine.settings = settings(max_examples=25, stateful_step_count=25, deadline=None)


async def test_backend_rows_match_tables() -> None:
    backend = MemoryBackend()
    async with Store(backend, FakeClock()) as store:
        await store.update(lambda tx: tx.tasks.create(api.Task(id="a")))
        await store.update(lambda tx: tx.tasks.create(api.Task(id="b")))
        await store.update(lambda tx: tx.tasks.delete("a"))
        assert {("task", "b")} == set(backend.rows)
