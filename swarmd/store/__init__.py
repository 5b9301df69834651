"""The one place where components meet: they watch the store and change the store.

    def shut_down(tx: WriteTx) -> api.Task:
        task = tx.tasks.copy(task_id)  # ours to edit; raises NotFoundError
        task.desired_state = api.TaskState.SHUTDOWN
        return tx.tasks.update(task)

    task = await store.update(shut_down)

The rules of a transaction:

 1. A message that came out of the store is shared: never change it. `copy` gives one to change;
    after `create` and `update` it is the store's.
 2. A change is a plain function of its transaction. It awaits nothing and keeps no transaction.
 3. It happens whole or not at all; what it raises reaches who asked for it, and nobody else.
 4. When `update` returns, the change is on disk, then in every view, then with the watchers.
    Nothing is seen before it is durable.
 5. `update` of an object that was changed since it was copied raises OutOfSequenceError.
 6. A transaction has one version, higher than any before it, and every object that it wrote has it
    as its meta.version.index. Names are unique, without case, where a kind has unique names.
 7. A view is consistent until the next await. view() and then watch(), with no await between them,
    lose nothing and show nothing twice.
 8. A watcher that falls too far behind gets WatchOverflowError, and reads the store again.
    `store.follow(body, ...)` is that loop.
 9. Where several managers share a store, one writes: `async with store.lead()` follows until that
    is this one. The others' stores show what it commits, and refuse changes: NotLeaderError.

What is in it and how it is asked:

    tables.py, queries.py    each kind's indexes; the questions (`by`) that they answer
    events.py, watch.py      what a watcher gets, and its queue
    group.py                 changes that share one commit
    room.py                  refuses changes where etcd's quota is nearly used up

Where it is kept:

    rows.py                  all rows as they are at rest, also those only a newer swarmd can read
    backend.py               the protocol; memory.py for tests
    sqlite.py                one manager, sealed under a data key; sqlite_file.py: the file's form
    etcd/                    several managers

As a whole:

    snapshot.py              puts a store from elsewhere into an empty one
    backup.py                the parts of a backup
    takeover.py              what changes in them for the one manager that goes on
    restoring.py             makes a state directory of them
    findings.py              finds what does not fit together
    redaction.py             hides what people must not see
"""

from swarmd.store import queries as by
from swarmd.store.backend import AlwaysHeld, Backend, Lease, Row, Snapshot
from swarmd.store.events import Committed, Created, Deleted, Event, Updated
from swarmd.store.memory import MemoryBackend
from swarmd.store.sqlite import SqliteBackend
from swarmd.store.store import Store
from swarmd.store.tables import task_name
from swarmd.store.transaction import ReadTable, ReadTx, WriteTable, WriteTx, get_cluster
from swarmd.store.watch import Select, Watcher, WatchOverflowError

__all__ = [
    "AlwaysHeld",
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
