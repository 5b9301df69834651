"""The loopback addresses of replicas with affinity."""

from collections import Counter

import pytest

from swarmd.api.protos.discovery_pb2 import FoundTask
from workers.agent.networks.ingress.replica_addresses import assign, list_addresses


def slots_by_address(slots, release="a"):
    tasks = {f"{release}{slot}": FoundTask(id=f"{release}{slot}", slot=slot) for slot in slots}
    shares = assign(list(tasks.values()), affinity=True)
    return {address: tasks[key].slot for key, share in shares.items() for address in share}


@pytest.mark.parametrize("count", range(2, 9))
def test_only_the_clients_of_a_missing_replica_move(count):
    slots = range(1, count + 1)
    before = slots_by_address(slots)
    assert before.keys() == set(list_addresses(count, affinity=True))
    assert min(map(Counter(before.values()).__getitem__, slots)) > len(before) / count / 2
    assert slots_by_address(reversed(slots), release="b") == before
    for missing in slots:
        after = slots_by_address(set(slots) - {missing})
        assert {slot for address, slot in before.items() if after[address] != slot} == {missing}
