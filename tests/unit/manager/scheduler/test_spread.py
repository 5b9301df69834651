"""Bulk distribution matches assigning tasks one at a time."""

from hypothesis import given
from hypothesis import strategies as st

from workers.manager.scheduler.spread import split_evenly

BUCKETS = st.lists(
    st.tuples(st.integers(0, 8), st.integers(0, 8), st.integers(0, 8)), min_size=1, max_size=8
)


def one_at_a_time(counts: list[int], capacity: list[int], n: int, ties: list[int]) -> list[int]:
    shares = [0] * len(counts)
    for _ in range(n):
        available = [i for i in range(len(counts)) if shares[i] < capacity[i]]
        if not available:
            break
        best = min(available, key=lambda i: (counts[i] + shares[i], ties[i] + shares[i], i))
        shares[best] += 1
    return shares


@given(buckets=BUCKETS, n=st.integers(0, 70))
def test_split_matches_one_at_a_time(buckets, n: int) -> None:
    counts, capacity, ties = (list(column) for column in zip(*buckets, strict=True))
    assert one_at_a_time(counts, capacity, n, ties) == split_evenly(counts, capacity, n, ties)


@given(counts=st.lists(st.integers(0, 5), min_size=1, max_size=9), n=st.integers(0, 40))
def test_chosen_buckets_stay_within_one_of_minimum(counts, n: int) -> None:
    shares = split_evenly(counts, [1 << 62] * len(counts), n, counts)
    assert n == sum(shares)
    totals = [count + part for count, part in zip(counts, shares, strict=True)]
    reached = [total for total, part in zip(totals, shares, strict=True) if part]
    assert all(top <= min(totals) + 1 for top in reached)


@given(buckets=BUCKETS, n=st.integers(0, 100))
def test_split_respects_capacity(buckets, n: int) -> None:
    counts, capacity, ties = (list(column) for column in zip(*buckets, strict=True))
    shares = split_evenly(counts, capacity, n, ties)
    assert all(0 <= part <= free for part, free in zip(shares, capacity, strict=True))
    assert min(n, sum(capacity)) == sum(shares)
