"""Decide whether a manager is missing, for the status, the dashboard and the alerts."""

from swarmd import api
from swarmd.api import nodes


def is_absent(node: api.Node) -> bool:
    """Return whether a node's agent is ready, but its manager is not part of the quorum."""
    status = node.manager_status
    is_member = nodes.is_manager(node) and node.spec.desired_role == api.NodeRole.MANAGER
    is_unreachable = status.reachability == api.RaftMemberStatus.UNREACHABLE and bool(status.addr)
    return is_member and is_unreachable and nodes.is_ready(node)
