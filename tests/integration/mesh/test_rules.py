"""Detection of external nftables changes, tested against the real kernel."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from swarmd.system.commands import run_async
from tests.support.namespaces import enter_network_namespace
from tests.support.networks import lan
from workers.agent.networks.ingress import rules as module
from workers.agent.networks.ingress.rules import ManagedTable
from workers.agent.networks.ingress.tables import Elements, Table


def make_table(ports):
    return Table("managed", {"sw-ports": Elements("inet_service", set(map(str, range(ports))))})


def modifiers_after(*tables):
    """Apply the tables in a new network namespace, and return `modified_by` after each one."""

    async def apply_all():
        modifiers = []
        with closing(ManagedTable("managed")) as rules:
            watcher = asyncio.create_task(rules.wait_modified())
            for table in tables:
                await rules.apply(table)
                modifiers.append(rules.modified_by)
            watcher.cancel()
            await asyncio.wait([watcher])
        return modifiers

    with lan() as net, ThreadPoolExecutor(1) as thread:
        thread.submit(enter_network_namespace, f"/run/netns/{net.host().name}").result()
        return thread.submit(asyncio.run, apply_all()).result()


def test_own_changes_are_ignored_even_if_event_buffer_overflows():
    assert ["", "", ""] == modifiers_after(make_table(1), make_table(20_000), make_table(20_001))


@pytest.mark.skipif(not module._IN_HOST_PID_NAMESPACE, reason="requires the host PID namespace")
def test_flush_immediately_after_own_change_is_detected(monkeypatch):
    async def run_then_flush(*command, stdin):
        result = await run_async(*command, stdin=stdin)
        await run_async("nft", "flush", "ruleset")
        return result

    monkeypatch.setattr(module, "run_async", run_then_flush)
    assert modifiers_after(make_table(1))[0].startswith("nft (process")
