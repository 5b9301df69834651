"""Group tasks by slot, and order them in time.

A slot is the position of one replica: a number for a replicated service, or a node for a global
service. It also contains the replica's earlier tasks as history. During a start-first update, two
of its tasks run at the same time.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import count, islice
from typing import Any, Final

from swarmd import api
from swarmd.api import services, task_labels, tasks, times
from swarmd.rules.scheduling import pairs
from swarmd.store import ReadTx, WriteTx, by

Slot = list[api.Task]
Key = int | str
"""A slot number, or the node ID of a global task."""
MAX_SKEW_SECONDS: Final = 60.0
"""A larger inversion of timestamps is a clock step, and not the skew between two leaders."""


def key(service: api.Service | None, task: api.Task) -> Key:
    """Return the key of the task's slot. Only the slots of a replicated job start at 0."""
    return task.slot if task.slot or services.is_replicated_job(service) else task.node_id


def find(tx: ReadTx, service_id: str, slot_key: Key) -> Slot:
    """Return all tasks of a slot, including its history."""
    if isinstance(slot_key, int):
        return tx.tasks.find(by.slot(service_id, slot_key))
    return [task for task in on_host(tx, slot_key) if task.service_id == service_id]


def on_host(tx: ReadTx, node_id: str) -> list[api.Task]:
    """Return the tasks of a node and of its partner, with which it shares its global slots."""
    partner_id = pairs.partner_id(tx.nodes.get(node_id))
    found = tx.tasks.find(by.node(node_id))
    return found + tx.tasks.find(by.node(partner_id)) if partner_id else found


def pass_to_partner(tx: WriteTx, node: api.Node) -> None:
    """Give a node's partner the finished tasks that keep global services from running again."""
    if tx.nodes.get(partner_id := pairs.partner_id(node)) is None:
        return
    for service in filter(services.is_global, tx.services.find()):
        if not (slot := find(tx, service.id, node.id)):
            continue
        last = tx.tasks.copy(newest(slot).id)
        has_exited = tasks.is_terminal(last) and last.status.state != api.TaskState.ORPHANED
        if has_exited and last.node_id == node.id:
            last.node_id = partner_id
            tx.tasks.update(last)


def of(tx: ReadTx, service: api.Service, task: api.Task) -> Slot:
    """Return all tasks of the task's slot."""
    return find(tx, service.id, key(service, task))


def group(service: api.Service, service_tasks: Iterable[api.Task]) -> dict[Key, Slot]:
    """Group a service's tasks by slot, in the order of the keys."""
    grouped: defaultdict[Key, Slot] = defaultdict(list)
    for task in service_tasks:
        grouped[key(service, task)].append(task)
    return dict(sorted(grouped.items()))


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


def sort_by_time(tasks: Iterable[api.Task], key: Callable[[api.Task], Any]) -> Sequence[api.Task]:
    """Sort tasks by the times that `key` returns, or by their last write after a clock step."""
    by_time = sorted(tasks, key=key)
    by_write = sorted(by_time, key=lambda task: task.meta.version.index)
    written_at = [times.seconds(task.meta.updated_at) for task in by_write]
    was_set_back = bool(by_time) and max(written_at) > written_at[-1] + MAX_SKEW_SECONDS
    return by_write if was_set_back else by_time


def newest(slot: Sequence[api.Task]) -> api.Task:
    ordered = sort_by_time(reversed(slot), lambda t: (tasks.created(t), tasks.since(t)))
    return ordered[-1]


def oldest_first(slot: Sequence[api.Task]) -> Slot:
    """Sort tasks by age. A replacement follows its old task even if the clock was set back."""
    ids = {task.id for task in slot}

    def age(task: api.Task) -> tuple[bool, float]:
        return task_labels.predecessor_id(task) in ids, tasks.created(task)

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
