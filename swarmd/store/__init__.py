"""The cluster state store. Manager components communicate only by watching and updating it.

    def shut_down(tx: WriteTx) -> api.Task:
        task = tx.tasks.copy(task_id)  # a mutable copy; raises NotFoundError
        task.desired_state = api.TaskState.SHUTDOWN
        return tx.tasks.update(task)

    task = await store.update(shut_down)

Transactions follow these rules:

 1. Objects returned by the store are shared and must not be modified. Use `copy` to get a mutable
    one. After `create` or `update`, the object belongs to the store.
 2. A change is a synchronous function. It must not keep a reference to its transaction.
 3. A change is atomic. An exception that it raises reaches only its own caller.
 4. By the time `update` returns, the change has been written to disk, applied to all views and
    queued for watchers, in that order. Nothing is visible before it is durable, except for the
    changes that a single manager accepts while its disk fails (durability.py).
 5. Updating an object that was modified after it was copied raises OutOfSequenceError.
 6. Each transaction has a higher version than all earlier ones, and sets it as meta.version.index
    on every object that it writes. Unique names are compared case-insensitively.
 7. A view is consistent until the next await. Calling view() and then watch(), with no await in
    between, neither misses nor repeats a change.
 8. A watcher that falls too far behind gets WatchOverflowError and must read the store again.
    `store.follow(body, ...)` implements that loop.
 9. If several managers share a store, only the leader writes. `async with store.lead()` follows the
    leader until this manager is elected. Followers reject changes with NotLeaderError.

All objects are held in memory. A `Backend` persists them: SQLite for a single manager, or etcd for
several. This package also implements backup, restore and consistency checks.
"""

from swarmd.store import queries as by
from swarmd.store.backend import AlwaysHeld, Backend, Lease, Row, Snapshot
from swarmd.store.events import AnyChange, Committed, Created, Deleted, Event, Updated
from swarmd.store.memory import MemoryBackend
from swarmd.store.sqlite import SqliteBackend
from swarmd.store.store import Store
from swarmd.store.tables import task_name
from swarmd.store.transaction import ReadTable, ReadTx, WriteTable, WriteTx, get_cluster
from swarmd.store.watch import Select, Watcher, WatchOverflowError

__all__ = [
    "AlwaysHeld",
    "AnyChange",
    "Backend",
    "Committed",
    "Created",
    "Deleted",
    "Event",
    "Lease",
    "MemoryBackend",
    "ReadTable",
    "ReadTx",
    "Row",
    "Select",
    "Snapshot",
    "SqliteBackend",
    "Store",
    "Updated",
    "WatchOverflowError",
    "Watcher",
    "WriteTable",
    "WriteTx",
    "by",
    "get_cluster",
    "task_name",
]
