"""Grouping of tasks by slot.

A slot is the position of one replica: a number for a replicated service, or a node for a global
service. It also contains the replica's earlier tasks as history. During a start-first update, two
of its tasks run at the same time.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import count, islice

from swarmd import api
from swarmd.api import conditions, tasks
from workers.manager import task_order

Slot = list[api.Task]


def by_number(all_tasks: Iterable[api.Task]) -> dict[int, Slot]:
    grouped: defaultdict[int, Slot] = defaultdict(list)
    for task in all_tasks:
        grouped[task.slot].append(task)
    return dict(grouped)


def by_node(all_tasks: Iterable[api.Task]) -> dict[str, Slot]:
    grouped: defaultdict[str, Slot] = defaultdict(list)
    for task in all_tasks:
        grouped[task.node_id].append(task)
    return dict(grouped)


def desired(slot: Sequence[api.Task]) -> Slot:
    """Return the slot's tasks that should run. A start-first update briefly has two."""
    return [task for task in slot if tasks.is_wanted(task)]


def newest(slot: Sequence[api.Task]) -> api.Task:
    ordered = task_order.oldest_first(reversed(slot), lambda t: (tasks.created(t), tasks.since(t)))
    return ordered[-1]


def oldest_first(slot: Sequence[api.Task]) -> Slot:
    """Sort tasks by age. A replacement follows its old task even if the clock was set back."""
    ids = {task.id for task in slot}

    def age(task: api.Task) -> tuple[bool, float]:
        return conditions.predecessor_id(task) in ids, tasks.created(task)

    return sorted(slot, key=age)


def free_numbers(taken: Mapping[int, object], limit: int, first: int = 1) -> list[int]:
    """Return the `limit` lowest free slot numbers."""
    return list(islice((number for number in count(first) if number not in taken), limit))


def surplus(filled: Sequence[Slot], keep: int) -> list[Slot]:
    """Return the slots to remove when scaling down to `keep`.

    Slots that are not on exactly one node go first, then slots on the busiest nodes, so that the
    rest stay evenly spread. Within a node, slots that are not running go first, then the highest
    numbers, because the first replica of a stateful service is often its primary.
    """
    if len(filled) <= keep:
        return []
    on_node: defaultdict[str, int] = defaultdict(int)
    ranked: list[tuple[bool, int, Slot]] = []
    for slot in sorted(filled, key=_preference):
        node_id = slot[0].node_id if len(slot) == 1 else ""
        on_node[node_id] += 1
        ranked.append((not node_id, on_node[node_id] if node_id else 0, slot))
    ranked.sort(key=lambda rank: rank[:2])
    return [slot for _, _, slot in ranked[keep:]]


def _preference(slot: Slot) -> tuple[bool, int]:
    return (not any(tasks.is_running(task) for task in slot), slot[0].slot)
