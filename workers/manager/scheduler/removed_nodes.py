"""Explain a task whose `node.id` constraint names a node that has left the cluster."""

import shlex
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.scheduling import pairs
from swarmd.store import ReadTx, get_cluster
from swarmd.system.service_managers import endpoint_variables

_MAX_HOSTNAMES: Final = 1_000


class RemovedNodes:
    """The hostnames of the nodes that this leader has removed. The store keeps only their IDs."""

    def __init__(self) -> None:
        self._hostnames: dict[str, str] = {}

    def add(self, node: api.Node) -> None:
        self._hostnames[node.id] = node.description.hostname
        if len(self._hostnames) > _MAX_HOSTNAMES:
            del self._hostnames[next(iter(self._hostnames))]

    def explain(self, tx: ReadTx, task: api.Task) -> str:
        """Return why no node can ever take the task and how to change that, or ""."""
        constraint = tasks.node_constraint(task.spec)
        key, _, node_id = map(str.strip, constraint.partition("=="))
        if key != "node.id" or tx.nodes.get(node_id := node_id.lower()):
            return ""
        if any(node_id in pairs.aliases(node) for node in tx.nodes.find()):
            return ""
        command = _original_command(task)
        revoked = (get_cluster(tx) or api.Cluster()).blacklisted_certificates
        if not (command or node_id in revoked):
            return ""  # A user wrote this constraint, and its node may never have existed.
        # An earlier leader may have known the name.
        hostname = self._hostnames.get(node_id) or TaskCondition.NODE_REMOVED.detail(task.status)
        fix = f"repeat its `{command}` command there" if command else _change(task, constraint)
        return TaskCondition.NODE_REMOVED.text(hostname or node_id, fix)


def _original_command(task: api.Task) -> str:
    """Return the command that has added the constraint, or "" if a user has."""
    annotations = task.service_annotations
    is_endpoint = endpoint_variables.is_endpoint(task.spec.container.env)
    if is_endpoint or supervisor_programs.identify(annotations):
        return "swarmd deploy"
    return "swarmd start" if labels.STARTED_BY in annotations.labels else ""


def _change(task: api.Task, constraint: str) -> str:
    if labels.STACK in task.service_annotations.labels:
        return "change the constraint in its file, and deploy again"
    name = task.service_annotations.name
    return f"run `swarmctl service update --constraint-rm {shlex.quote(constraint)} {name}`"
