"""Tests for manager selection."""

from collections import Counter
from random import Random

import pytest

from swarmd.errors import UnavailableError
from swarmd.state.peers_file import Remote
from workers.agent.common.remotes import BAD, GOOD, Remotes

A, B, C = (Remote(name, f"10.0.0.{name}:4242") for name in "123")


def count_selections(remotes: Remotes, times: int = 1000) -> Counter[Remote]:
    return Counter(remotes.select() for _ in range(times))


def test_weight_moves_halfway_to_each_observation() -> None:
    remotes = Remotes(Random(0), [A])
    weights = []
    for weight in (10, 10, -10, -10, 1000, -1000, -1000):
        remotes.observe(A, weight)
        weights.append(remotes.weights[A])
    assert [8, 9, 0, -5, 126, -65, -160] == weights


def test_selection_is_proportional_to_weight() -> None:
    remotes = Remotes(Random(0), [A, B, C])
    for _ in range(5):
        remotes.observe(C, BAD)
    counts = count_selections(remotes)
    assert counts[C] < 10
    assert 400 < counts[A] < 600


def test_failing_manager_is_selected_if_it_is_the_only_one() -> None:
    remotes = Remotes(Random(0), [A])
    remotes.observe(A, BAD)
    remotes.observe(A, BAD)
    assert A == remotes.select()


def test_preferred_manager_is_used_until_it_fails() -> None:
    remotes = Remotes(Random(0), [A, B])
    remotes.prefer(["127.0.0.1:4242"])
    local = Remote("", "127.0.0.1:4242")
    assert {local: 1000} == count_selections(remotes)
    remotes.observe(local, BAD)
    assert count_selections(remotes)[local] < 10
    remotes.prefer(["127.0.0.1:4242"])
    assert {local: 1000} == count_selections(remotes)


def test_unlisted_managers_are_removed() -> None:
    remotes = Remotes(Random(0), [A, B])
    remotes.prefer(["127.0.0.1:4242"])
    remotes.retain([B])
    assert {B, Remote("", "127.0.0.1:4242")} == set(remotes.weights)
    remotes.observe_known(A, GOOD)
    assert A not in remotes.weights


async def test_select_raises_without_managers() -> None:
    with pytest.raises(UnavailableError, match="no manager"):
        Remotes(Random(0)).select()
