"""Detection of external nftables changes, tested against the real kernel."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

from swarmd.clock import SystemClock
from swarmd.system.commands import run_async
from tests.support.namespaces import enter_network_namespace
from tests.support.networks import lan
from workers.common.nftables import rules as module
from workers.common.nftables.rules import ManagedTable
from workers.common.nftables.tables import Elements, Table


def make_table(ports):
    return Table("managed", {"sw-ports": Elements("inet_service", set(map(str, range(ports))))})


def modifications_after(*tables):
    """Apply the tables in a new network namespace, and return those that needed a repair."""

    async def apply_all():
        rules, modified, repaired = ManagedTable("managed"), asyncio.Event(), []
        watcher = asyncio.create_task(rules.watch(modified.set, SystemClock()))
        for table in tables:
            await rules.apply(table)
            repaired += [table] if modified.is_set() else []
        watcher.cancel()
        await asyncio.wait([watcher])
        return repaired

    with lan() as net, ThreadPoolExecutor(1) as thread:
        thread.submit(enter_network_namespace, f"/run/netns/{net.host().name}").result()
        return thread.submit(asyncio.run, apply_all()).result()


def test_own_changes_are_ignored_even_if_event_buffer_overflows(monkeypatch):
    monkeypatch.setattr(module, "_QUEUE_BYTES", 1 << 16)
    assert [] == modifications_after(make_table(1), make_table(20_000), make_table(20_001))


def test_flush_immediately_after_own_change_is_detected(monkeypatch):
    async def run_then_flush(*command, stdin):
        result = await run_async(*command, stdin=stdin)
        await run_async("nft", "flush", "ruleset")
        return result

    monkeypatch.setattr(module, "run_async", run_then_flush)
    assert [make_table(1)] == modifications_after(make_table(1))
