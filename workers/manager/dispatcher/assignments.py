"""Tracking of the tasks, secrets, configs and volumes assigned to a node.

An agent receives the complete set and then incremental changes. The agent is the source of task
statuses, so a status change alone is not sent back. A secret or config is sent with the first task
that needs it and removed when the last such task finishes. A volume is sent with its secrets once
it is published to the node, and removed when it is being unpublished.
"""

from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from typing import Final

from swarmd import api
from swarmd.api.nodes import is_foreign
from swarmd.api.task_labels import TaskLabel
from swarmd.common.logs import fields, get_logger
from swarmd.rules import equality
from swarmd.rules.scheduling import pairs
from swarmd.store import ReadTx, by
from workers.manager.common.guard import Guard
from workers.manager.dispatcher.messages import prepare_task, with_cluster_socket

_Key = tuple[api.ResourceType.ValueType, str]
# Enum members looked up once: hot paths compare them for each task.
_UPDATE: Final = api.AssignmentChange.AssignmentAction.UPDATE
_REMOVE: Final = api.AssignmentChange.AssignmentAction.REMOVE
_ASSIGNED: Final = api.TaskState.ASSIGNED
_RUNNING: Final = api.TaskState.RUNNING
_TASK: Final = api.ResourceType.TASK
_SECRET: Final = api.ResourceType.SECRET
_CONFIG: Final = api.ResourceType.CONFIG
_VOLUME: Final = api.ResourceType.VOLUME
_PUBLISHED: Final = api.VolumePublishStatus.State.PUBLISHED
_UNPUBLISHING: Final = api.VolumePublishStatus.State.PENDING_NODE_UNPUBLISH

log = get_logger(__name__)


class AssignmentSet:
    """The assignments that have been sent to one node."""

    def __init__(self, node_id: str, guard: Guard | None = None) -> None:
        self._node_id = node_id
        self._guard = guard or nullcontext()
        self._tasks: dict[str, api.Task] = {}
        self._volumes: dict[str, api.AssignmentChange] = {}  # as last sent to the agent
        self._users: dict[_Key, set[str]] = {}
        self._changes: dict[_Key, api.AssignmentChange] = {}

    @property
    def ids(self) -> Iterable[str]:
        return [*self._tasks, *self._volumes]

    def update(self, tx: ReadTx, ids: Iterable[str]) -> list[api.AssignmentChange]:
        """Return the changes to send for these task and volume IDs, dependencies first."""
        for object_id in ids:
            task = tx.tasks.get(object_id)
            with self._guard:
                if task is not None and self._is_assigned_here(task):
                    self._put(tx, task)
                elif object_id in self._tasks:
                    self._remove(object_id)
                elif task is None:
                    self._update_volume(tx, object_id)
        changes, self._changes = self._changes, {}
        return sorted(changes.values(), key=_sort_key)

    def _is_assigned_here(self, task: api.Task) -> bool:
        return task.node_id == self._node_id and task.status.state >= _ASSIGNED

    def _put(self, tx: ReadTx, task: api.Task) -> None:
        previous = self._tasks.get(task.id)
        self._tasks[task.id] = task
        if not may_start(task):
            self._release(task)
        elif previous is None or not may_start(previous):
            self._acquire(tx, task)
        if previous is None or not equal_ignoring_status(previous, task):
            if previous is not None and TaskLabel.RELOAD.is_set(task):
                self._exchange(tx, previous, task)
            is_restart = TaskLabel.RESTART_ATTEMPT.is_set(task)
            node = tx.nodes.get(self._node_id) if is_restart or task.spec.container.mounts else None
            restarts_locally = is_restart and node is not None and not is_foreign(node)
            sent = prepare_task(task, restarts_locally=restarts_locally)
            if pairs.is_on_manager(node):
                sent = with_cluster_socket(sent, pairs.partner_id(node))
            self._changes[_TASK, task.id] = _change(api.Assignment(task=sent), _UPDATE)

    def _exchange(self, tx: ReadTx, previous: api.Task, task: api.Task) -> None:
        """Send the secrets and configs of a reloaded task, and remove those it no longer needs."""
        needed = list(dependencies(task)) if may_start(task) else []
        self._acquire_all(tx, task.id, needed)
        self._release_all(task.id, [key for key in dependencies(previous) if key not in needed])

    def _remove(self, task_id: str) -> None:
        previous = self._tasks.pop(task_id, None)
        if previous is not None:
            removal = api.Assignment(task=api.Task(id=task_id))
            self._changes[_TASK, task_id] = _change(removal, _REMOVE)
            self._release(previous)

    def _update_volume(self, tx: ReadTx, volume_id: str) -> None:
        previous = self._volumes.get(volume_id)
        volume = tx.volumes.get(volume_id)
        change = None if volume is None else _volume_change(volume, self._node_id)
        if change is None:
            if previous is not None:
                self._remove_volume(volume_id, previous)
        elif change != previous:
            self._volumes[volume_id] = self._changes[_VOLUME, volume_id] = change
            self._acquire_all(tx, volume_id, _secrets(change))

    def _remove_volume(self, volume_id: str, previous: api.AssignmentChange) -> None:
        """Drop a volume that the node has released or that was forcibly removed."""
        del self._volumes[volume_id]
        if previous.action == _UPDATE:
            self._changes[_VOLUME, volume_id] = _change(previous.assignment, _REMOVE)
        self._release_all(volume_id, _secrets(previous))

    def _acquire(self, tx: ReadTx, task: api.Task) -> None:
        self._acquire_all(tx, task.id, dependencies(task))

    def _acquire_all(self, tx: ReadTx, user_id: str, keys: Iterable[_Key]) -> None:
        for key in keys:
            users = self._users.setdefault(key, set())
            assignment = None if users else _load_dependency(tx, key)
            if assignment is not None:
                self._changes[key] = _change(assignment, _UPDATE)
            users.add(user_id)

    def _release(self, task: api.Task) -> None:
        self._release_all(task.id, dependencies(task))

    def _release_all(self, user_id: str, keys: Iterable[_Key]) -> None:
        for key in keys:
            users = self._users.get(key, set())
            users.discard(user_id)
            if not users and self._users.pop(key, None) is not None:
                self._changes[key] = _change(_id_only(key), _REMOVE)


def may_start(task: api.Task) -> bool:
    """Return whether the task still needs its secrets and configs."""
    return task.status.state <= _RUNNING or TaskLabel.AWAITS_BOOT.read(task)


def equal_ignoring_status(task: api.Task, other: api.Task) -> bool:
    """Return whether the tasks are equal apart from their status and version."""
    if task.desired_state != other.desired_state:  # fast path for the most common change
        return False
    return equality.is_same(task, other)


def affects_agent(before: api.Task, after: api.Task) -> bool:
    """Return whether a task update can change the node's assignments."""
    assigned = before.status.state < _ASSIGNED <= after.status.state
    finished = before.status.state <= _RUNNING < after.status.state
    return assigned or finished or not equal_ignoring_status(before, after)


def dependencies(task: api.Task) -> Iterator[_Key]:
    """Yield the secrets and configs that the task needs, possibly with duplicates."""
    for reference in task.spec.resource_references:
        if reference.resource_type in (_SECRET, _CONFIG):
            yield reference.resource_type, reference.resource_id
    for secret in task.spec.container.secrets:
        yield _SECRET, secret.secret_id
    for config in task.spec.container.configs:
        yield _CONFIG, config.config_id


def _load_dependency(tx: ReadTx, key: _Key) -> api.Assignment | None:
    kind, object_id = key
    if kind == _CONFIG:
        config = tx.configs.get(object_id)
        return None if config is None else api.Assignment(config=config)
    secret = tx.secrets.get(object_id)
    if secret is None:
        return None
    if secret.spec.HasField("driver"):
        details = fields(secret=object_id, driver=secret.spec.driver.name)
        log.warning("secret not sent: secret drivers are not supported", extra=details)
        return None
    return api.Assignment(secret=secret)


def _id_only(key: _Key) -> api.Assignment:
    kind, object_id = key
    if kind == _CONFIG:
        return api.Assignment(config=api.Config(id=object_id))
    return api.Assignment(secret=api.Secret(id=object_id))


def _change(
    assignment: api.Assignment, action: api.AssignmentChange.AssignmentAction.ValueType
) -> api.AssignmentChange:
    return api.AssignmentChange(assignment=assignment, action=action)


def publish_status(volume: api.Volume, node_id: str) -> api.VolumePublishStatus | None:
    """Return the volume's publish status on the node, if it has one."""
    return next((status for status in volume.publish_status if status.node_id == node_id), None)


def affected_nodes(before: api.Volume, after: api.Volume) -> set[str]:
    """Return the nodes whose publish status changed."""
    nodes = {status.node_id for status in (*before.publish_status, *after.publish_status)}
    return {
        node_id
        for node_id in nodes
        if publish_status(before, node_id) != publish_status(after, node_id)
    }


def _volume_change(volume: api.Volume, node_id: str) -> api.AssignmentChange | None:
    """Return the volume's assignment, or None if it is not yet published or already released."""
    status = publish_status(volume, node_id)
    if status is None or status.state not in (_PUBLISHED, _UNPUBLISHING):
        return None
    assignment = api.VolumeAssignment(
        id=volume.id,
        volume_id=volume.volume_info.volume_id,
        driver=volume.spec.driver,
        volume_context=volume.volume_info.volume_context,
        publish_context=status.publish_context,
        access_mode=volume.spec.access_mode,
        secrets=volume.spec.secrets,
    )
    # A removal also includes every field, in case the node has lost its record of the volume.
    action = _UPDATE if status.state == _PUBLISHED else _REMOVE
    return _change(api.Assignment(volume=assignment), action)


def _secrets(change: api.AssignmentChange) -> list[_Key]:
    return [(_SECRET, reference.secret) for reference in change.assignment.volume.secrets]


def _sort_key(change: api.AssignmentChange) -> tuple[int, bool]:
    """Order new dependencies first, then tasks, then removed dependencies."""
    return change.action, change.assignment.HasField("task") == (change.action == _UPDATE)


def assigned_ids(view: ReadTx, node_id: str) -> list[str]:
    """Return the IDs of the node's tasks and volumes. Volumes are few, so they are scanned."""
    tasks = [task.id for task in view.tasks.find(by.node(node_id))]
    volumes = view.volumes.find()
    return tasks + [volume.id for volume in volumes if publish_status(volume, node_id) is not None]
