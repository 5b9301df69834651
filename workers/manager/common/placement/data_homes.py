"""The node on which a data directory may be used, according to its `ReplicaData` record.

Invariant: only a replica's first task may create its directory. Every later one is assigned to the
home, and carries the stamp that the node has to find there. The node judges its own disk, and this
module the copies on the other nodes.
"""

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.data_pb2 import DataMove, ReplicaData
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.runtime import data_stamps, replica_data
from swarmd.rules.settings import options
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.placement import data_records


def locate(tx: ReadTx, replica: str, pinned_to: str) -> tuple[str, str]:
    """Return the node that a replica requires, if any, and why it cannot start there yet."""
    record = tx.data.get(replica) or ReplicaData(id=replica)
    node_id, copies = _home(tx, record) or pinned_to, data_records.candidates(record)
    if not node_id and len(copies) == 1:
        node_id = copies[0].node_id
    obstacle = _unfinished_step(tx, record) or conflict(tx, record, node_id)
    return node_id, obstacle or _missing_reports(tx, record)


def _home(tx: ReadTx, record: ReplicaData) -> str:
    """Return the home, unless its node has rejected or dropped the first tasks."""
    node_id = record.home.node_id
    if not (record.home.tentative and nodes.is_ready(tx.nodes.get(node_id))):
        return node_id
    own = data_records.tasks_on(tx, record.id, node_id)
    return node_id if any(tasks.is_assigned(t) or tasks.has_started(t) for t in own) else ""


def _unfinished_step(tx: ReadTx, record: ReplicaData) -> str:
    move, home = record.move, record.home
    if move.state in (DataMove.STOPPING, DataMove.COPYING):
        target = move.new_name or move.target.hostname
        return TaskCondition.WAITING.text(f"the data of {record.id} to move to {target}")
    if record.activation.id and nodes.is_ready(tx.nodes.get(home.node_id)):
        return TaskCondition.WAITING.text(f"{home.hostname} to take over the data of {record.id}")
    return ""


def conflict(tx: ReadTx, record: ReplicaData, node_id: str) -> str:
    """Return why the record and the reported copies disagree about this node, or ""."""
    if name := data_records.new_name(tx, record):
        return TaskCondition.DATA_WAIT.text(
            f"was renamed to {name}",
            f"deploy that name, or take it back: swarmctl data rename {name} {record.id}",
        )
    if data_records.has_newer_copy(record):
        return TaskCondition.DATA_WAIT.text(
            f"is outdated on {record.home.hostname}", remedy(tx, record)
        )
    if node_id and not _lacks_data(tx, record, node_id):
        return ""
    copies = data_records.candidates(record) or (() if node_id else record.copies)
    if hosts := " or ".join(sorted(copy.hostname for copy in copies)):
        return TaskCondition.DATA_WAIT.text(f"may be on {hosts}", remedy(tx, record))
    if record.home.stamp.filled:
        return TaskCondition.DATA_WAIT.text(
            f"is missing on {record.home.hostname}", remedy(tx, record)
        )
    return ""


def _lacks_data(tx: ReadTx, record: ReplicaData, node_id: str) -> bool:
    """Judge by the reports, if there is no stamp for the node to compare."""
    node = tx.nodes.get(node_id)
    if node is None or nodes.is_foreign(node) or node.unreported_since:
        return False
    if record.home.stamp.id:
        return False
    return all(copy.node_id != node_id for copy in data_records.candidates(record))


def _missing_reports(tx: ReadTx, record: ReplicaData) -> str:
    """After a restore, wait for the nodes that may have newer data than the backup knows of.

    A node that is down does not hold up a known home, which a later move would have marked.
    """
    move, is_known = record.move, record.home.node_id and not record.home.tentative
    silent = [
        node for node in tx.nodes.find(by.unreported()) if node.unreported_since > move.switched_at
    ]
    may_have_returned = move.state == DataMove.FAILED and move.switched_at
    for node in sorted(silent, key=lambda node: (nodes.is_down(node), node.id)):
        name = node.description.hostname or node.id
        if not nodes.is_down(node):
            return TaskCondition.WAITING.text(f"{name} to report its data after the restore")
        if not is_known or (may_have_returned and node.id == move.source.node_id):
            return TaskCondition.DATA_WAIT.text(
                f"may be on {name} (down since the restore)",
                f"start or remove that node; {replica_data.advice(record.id)}",
            )
    return ""


def removed_user(tx: ReadTx, task: api.Task, node_id: str) -> str:
    """Return a message if the task's service replaces another one that still uses its data."""
    is_ready = nodes.is_ready(tx.nodes.get(node_id))
    for other in data_records.users(tx, replica_data.used_by(task), node_id) if is_ready else ():
        name = other.service_annotations.name
        is_removed = other.service_id and tx.services.get(other.service_id) is None
        is_shared = all(options.of_task(item).shared_data for item in (task, other))
        if is_removed and not is_shared and name != task.service_annotations.name:
            return TaskCondition.WAITING.text(f"{name} to stop using the data")
    return ""


def is_outdated(tx: ReadTx, replica: str, node_id: str) -> bool:
    """Return whether the replica has moved away from a node."""
    record = tx.data.get(replica) or ReplicaData()
    stale = (copy.node_id for copy in record.copies if data_records.is_stale(record, copy))
    return node_id in (*record.superseded, *stale)


def describe_wait(tx: ReadTx, replica: str, hostname: str, reason: str) -> str:
    """Explain that the node with a replica's data cannot run a task, and name the remedy."""
    if (record := tx.data.get(replica)) is None or not record.home.node_id:
        return f"{hostname} ({reason}); see `swarmctl data move --help`"
    node = tx.nodes.get(record.home.node_id)
    if nodes.is_rebooting(node):
        reason, advice = "rebooting", "it starts when the node is back"
    elif nodes.is_ready(node):
        advice = f"to move its data: swarmctl data move {replica} NODE"
    elif node is None or (nodes.is_down(node) and not nodes.announced_shutdown(node)):
        advice = remedy(tx, record)
    else:
        advice = "it starts when the node is back; see `swarmctl data move --help` if it is gone"
    return f"{record.home.hostname} ({reason}); {advice}"


def remedy(tx: ReadTx, record: ReplicaData, node: str = "NODE") -> str:
    """Name the newest copy apart from the home, and the commands that end the replica's wait."""
    others = [
        copy
        for copy in record.copies
        if copy.node_id != record.home.node_id and not copy.missing and tx.nodes.get(copy.node_id)
    ]
    if not others:
        return replica_data.advice(record.id, node)
    usable = [copy for copy in others if not data_records.is_stale(record, copy)]
    host = max(usable or others, key=lambda copy: copy.stamp.used_at).hostname
    if usable:
        command = f"swarmctl data move --no-copy {record.id} {host}"
        return f"the newest copy is on {host}; to use it: {command}"
    return (
        f"{replica_data.advice(record.id)}; the newest other copy, on {host}, is stale and also"
        " needs --allow-stale"
    )


def explain_refusal(tx: ReadTx, task: api.Task) -> None:
    """Add the host and the other copies to the error of a node that has refused its directory."""
    if problem := TaskCondition.DATA_WAIT.detail(task.status):
        replica, host = replica_data.used_by(task), data_records.copy_on(tx, task.node_id).hostname
        record = tx.data.get(replica) or ReplicaData()
        text = (
            remedy(tx, record, host) if record.home.node_id else replica_data.advice(replica, host)
        )
        problem = f"{problem.removesuffix(f' on {host}')} on {host}"
        TaskCondition.DATA_WAIT.write(task.status, problem, text)


def assign(tx: WriteTx, task: api.Task) -> None:
    """Label a task that has just got its node, and make that the home of a first task."""
    if followed := options.of_task(task).data_from:
        replica = data_records.resolve(tx, followed)
        if not is_directory(tx, replica):
            return
        TaskLabel.DATA.write(task, replica)
    replica = replica_data.used_by(task)
    if any(map(services.is_per_node, data_records.services_of(tx, replica))):
        return
    record = data_records.edit(tx, replica)
    if not _home(tx, record):
        set_home(tx, record, task.node_id)
    if not record.home.tentative:
        TaskLabel.DATA_STAMP.write(task, data_stamps.encode(record.home.stamp))
    data_records.save(tx, record)


def is_directory(tx: ReadTx, replica: str) -> bool:
    """Return False if the name is that of a replica with other storage."""
    return bool(data_records.services_of(tx, replica)) or not data_records.find_service(tx, replica)


def set_home(tx: ReadTx, record: ReplicaData, node_id: str) -> None:
    """Choose a home, which is tentative unless its node has reported a copy."""
    record.home.CopyFrom(data_records.copy_on(tx, node_id))
    if copy := next((copy for copy in record.copies if copy.node_id == node_id), None):
        record.home.stamp.CopyFrom(copy.stamp)
    record.home.tentative = copy is None


def claim(tx: WriteTx, task: api.Task, *, is_live: bool) -> None:
    """Confirm the home of a started task."""
    record = data_records.edit(tx, replica_data.used_by(task))
    if record.home.node_id != task.node_id and (is_live or not record.home.node_id):
        set_home(tx, record, task.node_id)
    if is_live and tasks.is_running(task):
        record.home.tentative = False
    data_records.save(tx, record)
