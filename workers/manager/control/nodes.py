"""Node handlers."""

import asyncio
from functools import partial

from cryptography import x509

from swarmd import api
from swarmd.api import nodes, times
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.rpc.forward import FORCE
from swarmd.store import ReadTx, WriteTx, by, get_cluster
from workers.manager.common import slots
from workers.manager.control import filters, votes
from workers.manager.control.clusters import prune_blacklist
from workers.manager.control.handlers import (
    Context,
    Handlers,
    InconsistentStateError,
    invalid_argument,
)


class Nodes(Handlers):
    async def GetNode(self, request: api.GetNodeRequest, context: Context) -> api.GetNodeResponse:
        if not request.node_id:
            raise invalid_argument()
        node = self._store.view().nodes.get(request.node_id)
        if node is None:
            raise NotFoundError("node", request.node_id)
        response = api.GetNodeResponse(node=node)
        self._add_manager_status(response.node)
        return response

    async def ListNodes(
        self, request: api.ListNodesRequest, context: Context
    ) -> api.ListNodesResponse:
        criteria = request.filters
        query = filters.query_first(
            (by.name, criteria.names),
            (by.name_prefix, criteria.name_prefixes),
            (by.id_prefix, criteria.id_prefixes),
            (by.role, criteria.roles),
            (by.membership, criteria.memberships),
        )
        candidates = self._store.view().nodes.find(query)
        response = api.ListNodesResponse(
            nodes=[node for node in candidates if _matches(node, criteria)]
        )
        for node in response.nodes:
            self._add_manager_status(node)
        return response

    async def UpdateNode(
        self, request: api.UpdateNodeRequest, context: Context
    ) -> api.UpdateNodeResponse:
        if not (request.node_id and request.HasField("node_version") and request.HasField("spec")):
            raise invalid_argument()
        role = request.spec.desired_role
        wants_manager = role == api.NodeRole.MANAGER
        restriction = (
            await asyncio.to_thread(self._members.why_single_manager) if wants_manager else ""
        )

        def update(tx: WriteTx) -> api.Node:
            node = tx.nodes.copy(request.node_id)
            quorum_warning = _check_role(tx, node, role, restriction)
            if quorum_warning and FORCE not in (context.invocation_metadata() or ()):
                raise FailedPreconditionError(quorum_warning)
            node.meta.version.CopyFrom(request.node_version)
            node.spec.CopyFrom(request.spec)
            if quorum_warning:  # write the role now, because the quorum is about to be lost
                nodes.set_role(node, api.NodeRole.WORKER)
            return tx.nodes.update(node)

        return api.UpdateNodeResponse(node=await self._store.update(update))

    async def RemoveNode(
        self, request: api.RemoveNodeRequest, context: Context
    ) -> api.RemoveNodeResponse:
        if not request.node_id:
            raise invalid_argument()

        def remove(tx: WriteTx) -> None:
            node = tx.nodes.copy(request.node_id)
            self._check_removable(node, force=request.force)
            _revoke_certificate(tx, node, self._clock.now())
            for task in _unfinished_tasks(tx, node.id):
                orphan(tx, task.id)
            slots.pass_to_partner(tx, node)
            tx.nodes.delete(node.id)

        def orphan(tx: WriteTx, task_id: str) -> None:
            task = tx.tasks.copy(task_id)
            task.status.CopyFrom(orphaned)
            tx.tasks.update(task)

        view, orphaned = self._store.view(), _orphaned_status(self._clock.now())
        node = view.nodes.get(request.node_id)
        if node is not None:
            # Orphan the tasks in batches first, since they may not fit into one transaction.
            self._check_removable(node, force=request.force)
            tasks = _unfinished_tasks(view, node.id)
            await self._store.batch([partial(orphan, task_id=task.id) for task in tasks])
        await self._store.update(remove)
        return api.RemoveNodeResponse()

    def _add_manager_status(self, node: api.Node) -> None:
        status = self._members.status(node.id)
        if status is not None:
            node.manager_status.CopyFrom(status)

    def _check_removable(self, node: api.Node, *, force: bool) -> None:
        wants_manager = node.spec.desired_role == api.NodeRole.MANAGER
        if wants_manager and self._members.status(node.id) is not None:
            raise FailedPreconditionError(
                f"node {node.id} is a cluster manager and is a member of the raft cluster. "
                "It must be demoted to worker before removal"
            )
        if not force and node.status.state == api.NodeStatus.State.READY:
            raise FailedPreconditionError(f"node {node.id} is not down and can't be removed")


def _check_role(tx: WriteTx, node: api.Node, role: api.NodeRole.ValueType, restriction: str) -> str:
    """Reject an impossible promotion and the demotion of the last manager.

    `restriction` is the reason why no manager can be added, if any. Returns an error message if a
    demotion would break the quorum, which the caller can override, and "" otherwise.
    """
    if role == node.spec.desired_role:
        return ""
    if role == api.NodeRole.MANAGER:
        if reason := restriction or _why_not_promotable(tx, node):
            raise FailedPreconditionError(f"node {node.id} cannot become a manager: {reason}")
        return ""
    remaining = votes.without(tx, node.id)
    if not remaining.total:
        raise FailedPreconditionError("attempting to demote the last manager of the swarm")
    if remaining.is_quorum:
        return ""
    return (
        f"cannot demote node {node.id}: only {remaining.reachable} of the {remaining.total}"
        " remaining managers can be reached, so there would be no quorum. Restore another manager"
        " first. With --force, the API is unavailable until then, but tasks keep running"
    )


def _why_not_promotable(tx: WriteTx, node: api.Node) -> str:
    """Return why the node cannot be a manager, or "" if it can or has not registered yet."""
    if not nodes.is_described(node) or nodes.forms_quorum(node):
        managers = tx.nodes.find(by.role(api.NodeRole.MANAGER))
        if nodes.is_outdated(node):
            return nodes.OUTDATED
        return nodes.why_too_old(nodes.etcd_version(node), managers)
    if nodes.is_foreign(node):
        return (
            "it does not run swarmd, and other implementations such as Docker Engine cannot be"
            " part of the quorum. Run swarmd on that host and join with the manager token"
        )
    return (
        "its host has no etcd 3.4 or newer on PATH, or it was started with --store sqlite."
        " Install etcd as `swarmd doctor` on that host suggests, and try again in 30 seconds"
    )


def _revoke_certificate(tx: WriteTx, node: api.Node, now: float) -> None:
    """Add a removed node to the certificate blacklist."""
    current = get_cluster(tx)
    if current is None:
        raise InconsistentStateError("could not fetch cluster object")
    cluster = tx.clusters.copy(current.id)
    entry = cluster.blacklisted_certificates[node.id]
    entry.Clear()
    expiry = _parse_expiry(node.certificate.certificate)
    if expiry is not None:
        entry.expiry.CopyFrom(times.timestamp(expiry))
    prune_blacklist(cluster, now)
    tx.clusters.update(cluster)


def _parse_expiry(pem: bytes) -> float | None:
    """Return the expiry time, or None to blacklist an unparsable certificate permanently."""
    try:
        return x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()
    except ValueError:
        return None


def _orphaned_status(now: float) -> api.TaskStatus:
    """Return the status for the tasks of a removed node."""
    return api.TaskStatus(
        timestamp=times.timestamp(now),
        state=api.TaskState.ORPHANED,
        message="Task belonged to a node that has been deleted",
    )


def _unfinished_tasks(tx: ReadTx, node_id: str) -> list[api.Task]:
    candidates = tx.tasks.find(by.node(node_id))
    return [task for task in candidates if task.status.state < api.TaskState.COMPLETE]


def _matches(node: api.Node, criteria: api.ListNodesRequest.Filters) -> bool:
    described = node.HasField("description")
    hostname, engine = node.description.hostname, node.description.engine
    can_match_name = not (criteria.names or criteria.name_prefixes) or described
    can_match_labels = not criteria.labels or node.description.HasField("engine")
    return (
        can_match_name
        and can_match_labels
        and filters.is_one_of(hostname, criteria.names)
        and filters.has_prefix(hostname, criteria.name_prefixes)
        and filters.has_prefix(node.id, criteria.id_prefixes)
        and filters.has_labels(engine.labels, criteria.labels)
        and filters.has_labels(node.spec.annotations.labels, criteria.node_labels)
        and filters.is_one_of(node.role, criteria.roles)
        and filters.is_one_of(node.spec.membership, criteria.memberships)
    )
