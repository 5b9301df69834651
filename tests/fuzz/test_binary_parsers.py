"""Run the fuzz targets for binary protocols on seeded mutations."""

import pytest

from tests.fuzz import gossip, http2, netlink
from tests.fuzz.run import mutations
from workers.manager.features.gossip import messages
from workers.manager.features.gossip.msgpack import Reader


@pytest.mark.timeout(600)
@pytest.mark.parametrize("target", [gossip, http2, netlink])
def test_mutated_input(target):
    for data in mutations(target.SEEDS, 1_000):
        target.check(data)


def test_seeds_are_valid():
    for seed in http2.SEEDS:
        requests = http2.parse(seed, 1)
        assert requests
        assert http2.parse_with_h2(seed) == requests
    assert {"10.0.0.1"} == messages.parse_members(gossip.SEEDS[-1]).hosts


def test_msgpack_negative_fixint():
    assert {-32: -1} == Reader(b"\x81\xe0\xff").map()
