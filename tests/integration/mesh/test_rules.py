"""Our table in a real kernel: which changes count as somebody else's."""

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


def table(ports):
    return Table("ours", {"ports": Elements("inet_service", set(map(str, range(ports))))})


def lost_after(*tables):
    """Whom the rules blame after each table was set, on a host of their own."""

    async def set_each():
        blamed = []
        with closing(ManagedTable("ours")) as rules:
            watching = asyncio.create_task(rules.wait_modified())
            for one in tables:
                await rules.apply(one)
                blamed.append(rules.modified_by)
            watching.cancel()
            await asyncio.wait([watching])
        return blamed

    with lan() as net, ThreadPoolExecutor(1) as thread:
        thread.submit(enter_network_namespace, f"/run/netns/{net.host().name}").result()
        return thread.submit(asyncio.run, set_each()).result()


def test_our_own_changes_are_no_loss_even_if_the_kernel_cannot_tell_them_all():
    assert ["", "", ""] == lost_after(table(1), table(20_000), table(20_001))


@pytest.mark.skipif(not module._SEES_ALL_PROCESSES, reason="in a container, each nft may be ours")
def test_a_flush_right_behind_our_change_is_noticed(monkeypatch):
    async def and_flush(*command, text):
        pid = await run_async(*command, stdin=text)
        await run_async("nft", "flush", "ruleset", stdin="")
        return pid

    monkeypatch.setattr(module, "run_async", and_flush)
    assert lost_after(table(1))[0].startswith("nft (process")
