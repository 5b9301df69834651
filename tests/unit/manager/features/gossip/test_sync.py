"""Tests that a sync connects all engines, however they were partitioned."""

import asyncio
from collections.abc import Iterable

from hypothesis import given
from hypothesis import strategies as st

from tests.unit.manager.features.gossip.engines import Engine, address_of
from workers.manager.features.gossip.introducer import sync_members


class Cluster:
    """Fake engines by address, some of them unreachable, with a count of exchanges."""

    def __init__(self, engines: Iterable[Engine], unreachable: Iterable[str] = ()) -> None:
        self.engines = {engine.name.rpartition("-")[0]: engine for engine in engines}
        self.unreachable = set(unreachable)
        self.exchanges = 0

    async def push_pull(self, host, message):
        self.exchanges += 1
        return None if host in self.unreachable else self.engines[host].push_pull(message)

    def sync(self, order: Iterable[str]) -> set[str]:
        return asyncio.run(sync_members(order, self.push_pull))

    def gossip_from(self, start: str) -> set[str]:
        """Return the hosts that gossip from `start` eventually reaches."""
        reached: set[str] = set()
        pending = {start}
        while pending:
            host = pending.pop()
            reached.add(host)
            names = {name.rpartition("-")[0] for name in self.engines[host].members}
            pending |= names - reached - self.unreachable
        return reached


@given(st.data())
def test_all_reachable_engines_are_connected(data):
    hosts = [f"10.0.0.{number}" for number in range(1, data.draw(st.integers(2, 9)) + 1)]
    unreachable = data.draw(st.sets(st.sampled_from(hosts), max_size=len(hosts) - 1))
    cluster = Cluster([Engine(host) for host in hosts], unreachable)
    for group in data.draw(st.lists(st.lists(st.sampled_from(hosts), min_size=2), max_size=4)):
        for host in group:  # these engines are already connected
            for other in group:
                name = cluster.engines[other].name
                cluster.engines[host].members[name] = address_of(other)
    assert cluster.sync(data.draw(st.permutations(hosts))) <= unreachable
    reachable = set(hosts) - unreachable
    for host in reachable:
        assert reachable == cluster.gossip_from(host)


def test_connected_cluster_needs_few_exchanges():
    engines = [Engine(f"10.0.{number}.1") for number in range(200)]
    all_members = {engine.name: engine.members[engine.name] for engine in engines}
    for engine in engines:
        engine.members = dict(all_members)
    cluster = Cluster(engines)
    assert set() == cluster.sync(list(cluster.engines))
    assert 3 == cluster.exchanges


def test_restarted_engine_is_introduced_under_new_name():
    """The other engines still list its old name at the same address."""
    first, other, restarted = (
        Engine("10.0.0.1"),
        Engine("10.0.0.2"),
        Engine("10.0.0.3", generation=2),
    )
    stale = first.members | other.members | Engine("10.0.0.3", generation=1).members
    first.members, other.members = dict(stale), dict(stale)
    cluster = Cluster([first, other, restarted])
    cluster.sync(["10.0.0.1", "10.0.0.2", "10.0.0.3"])
    assert restarted.name in first.members
    assert {first.name, other.name} <= restarted.members.keys()
