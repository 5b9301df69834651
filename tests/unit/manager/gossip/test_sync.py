"""After a meeting every engine is in one gossip, however they were split before it."""

import asyncio
from collections.abc import Iterable

from hypothesis import given
from hypothesis import strategies as st

from tests.unit.manager.gossip.engines import Engine, address_of
from workers.manager.gossip.sync import sync_members


class Cluster:
    """Engines by address, of which some do not answer; it counts the questions."""

    def __init__(self, engines: Iterable[Engine], silent: Iterable[str] = ()) -> None:
        self.engines = {engine.name.rpartition("-")[0]: engine for engine in engines}
        self.silent = set(silent)
        self.questions = 0

    async def tell(self, host, message):
        self.questions += 1
        return None if host in self.silent else self.engines[host].push_pull(message)

    def meet(self, order: Iterable[str]) -> set[str]:
        return asyncio.run(sync_members(order, self.tell))

    def gossip_from(self, start: str) -> set[str]:
        """All that hear what one of them says, by and by: who is known to someone hears it."""
        heard: set[str] = set()
        waiting = {start}
        while waiting:
            host = waiting.pop()
            heard.add(host)
            names = {name.rpartition("-")[0] for name in self.engines[host].members}
            waiting |= names - heard - self.silent
        return heard


@given(st.data())
def test_all_that_answer_are_in_one_gossip(data):
    hosts = [
        f"10.0.0.{number}" for number in range(1, data.choose_behaviour(st.integers(2, 9)) + 1)
    ]
    silent = data.choose_behaviour(st.sets(st.sampled_from(hosts), max_size=len(hosts) - 1))
    cluster = Cluster([Engine(host) for host in hosts], silent)
    for group in data.choose_behaviour(
        st.lists(st.lists(st.sampled_from(hosts), min_size=2), max_size=4)
    ):
        for host in group:  # of some, each knows all others already
            for other in group:
                name = cluster.engines[other].name
                cluster.engines[host].members[name] = address_of(other)
    assert cluster.meet(data.choose_behaviour(st.permutations(hosts))) <= silent
    answering = set(hosts) - silent
    for host in answering:
        assert answering == cluster.gossip_from(host)


def test_few_are_asked_where_all_know_each_other():
    engines = [Engine(f"10.0.{number}.1") for number in range(200)]
    everyone = {engine.name: engine.members[engine.name] for engine in engines}
    for engine in engines:
        engine.members = dict(everyone)
    cluster = Cluster(engines)
    assert set() == cluster.meet(list(cluster.engines))
    assert 3 == cluster.questions


def test_an_engine_that_started_again_is_known_by_its_new_name():
    """The others have its old one in their lists for a while, at the same address."""
    one, other, again = Engine("10.0.0.1"), Engine("10.0.0.2"), Engine("10.0.0.3", generation=2)
    listed = one.members | other.members | Engine("10.0.0.3", generation=1).members
    one.members, other.members = dict(listed), dict(listed)
    cluster = Cluster([one, other, again])
    cluster.meet(["10.0.0.1", "10.0.0.2", "10.0.0.3"])
    assert again.name in one.members
    assert {one.name, other.name} <= again.members.keys()
