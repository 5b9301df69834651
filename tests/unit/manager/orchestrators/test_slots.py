"""Slot grouping and the choice of slots to remove when scaling down."""

from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from tests.support.objects import builders
from workers.manager.common import slots

State = api.TaskState


def slot(number, node_id="", state=State.RUNNING):
    return [builders.task(slot=number, node_id=node_id, state=state)]


def slot_numbers(groups):
    return sorted(group[0].slot for group in groups)


def test_tasks_are_grouped_by_number_or_node():
    tasks = [*slot(1, "a"), *slot(1, "b"), *slot(2, "a")]
    assert {1: 2, 2: 1} == {key: len(group) for key, group in slots.by_number(tasks).items()}
    assert {"a": 2, "b": 1} == {key: len(group) for key, group in slots.by_node(tasks).items()}


def test_lowest_free_numbers_are_used_first():
    assert [2, 4, 5] == slots.free_numbers({1: 0, 3: 0}, 3)
    assert [0] == slots.free_numbers({1: 0}, 1, first=0)


def test_busiest_nodes_lose_slots_first():
    filled = [slot(1, "a"), slot(2, "a"), slot(3, "a"), slot(4, "b")]
    assert [2, 3] == slot_numbers(slots.surplus(filled, 2))


def test_pending_slots_are_removed_before_running_ones():
    filled = [slot(1, "a", State.PENDING), slot(2, "a"), slot(3, "a")]
    assert [1] == slot_numbers(slots.surplus(filled, 2))


def test_unassigned_slots_are_removed_first():
    filled = [slot(1), slot(2, "a"), slot(3, "b")]
    assert [1] == slot_numbers(slots.surplus(filled, 2))


def test_highest_slot_is_removed_on_tie():
    filled = [slot(n, f"n{n}") for n in (3, 1, 2)]
    assert [3] == slot_numbers(slots.surplus(filled, 2))


@given(st.lists(st.sampled_from("abc"), max_size=12), st.integers(0, 14))
def test_remaining_slots_are_evenly_spread(node_ids, keep):
    filled = [slot(number, node) for number, node in enumerate(node_ids, 1)]
    removed = slot_numbers(slots.surplus(filled, keep))
    assert max(0, len(node_ids) - keep) == len(removed)
    kept = [node for number, node in enumerate(node_ids, 1) if number not in removed]
    for node in set(node_ids):
        # A node that lost slots has at most one fewer than any other node.
        if kept.count(node) < node_ids.count(node):
            assert all(kept.count(other) <= kept.count(node) + 1 for other in "abc")
