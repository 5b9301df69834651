"""A capability that a node has yet to report is not treated as missing."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import nodes, times
from swarmd.errors import UnavailableError
from swarmd.rules.settings import kinds
from swarmd.rules.settings.node_reports import wait_for_reports
from tests.fakes.clock import START, FakeClock
from tests.support.objects import builders

MANAGER, WORKER = api.NodeRole.MANAGER, api.NodeRole.WORKER


def manager(driver: str, **fields) -> api.Node:
    node = builders.node("first", role=MANAGER, **fields)
    node.description.engine.plugins.add(type="Network", name=driver)
    return node


def joining(role, age: float = 0) -> api.Node:
    return api.Node(id="new", role=role, meta=api.Meta(created_at=times.timestamp(START - age)))


def start(members, clock):
    async def list_nodes():
        return members

    return asyncio.create_task(wait_for_reports(list_nodes, clock))


@pytest.mark.parametrize(
    "initial",
    [
        [joining(MANAGER, age=3600)],
        [manager("overlay", state=api.NodeStatus.State.UNKNOWN)],
        [manager("swarmd"), joining(MANAGER)],
        [manager("bridge"), joining(WORKER)],
    ],
)
async def test_waits_for_a_report_that_can_prevent_a_fallback(initial):
    members, clock = list(initial), FakeClock()
    waiting = start(members, clock)
    await clock.wait_sleepers()
    members[-1] = manager("swarmd")
    clock.advance(seconds=1)
    assert members == await waiting


@pytest.mark.parametrize(
    "members",
    [
        [manager("overlay")],
        [manager("swarmd"), joining(WORKER)],
        [manager("swarmd"), joining(MANAGER, age=60)],
        [manager("bridge"), joining(WORKER, age=60)],
    ],
)
async def test_irrelevant_and_abandoned_joins_are_ignored(members):
    assert members[:1] == await start(members, FakeClock())


async def test_fails_if_no_manager_reports():
    waiting = start([joining(MANAGER)], clock := FakeClock())
    await clock.wait_sleepers()
    clock.advance(seconds=30)
    with pytest.raises(UnavailableError, match="manager new has not reported"):
        await waiting


def test_node_whose_engines_have_not_responded_is_not_a_docker_engine():
    node = builders.node()
    kinds.describe(node.description)
    assert not nodes.is_foreign(node)
