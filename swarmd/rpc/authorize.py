"""Authorize calls using the (swarmd.v1.authorization) option of each method in the protos.

A certificate records a node's role when it was issued, and the store records its current role. Both
are checked, because the certificate of a demoted or removed manager stays valid for months and may
have been copied.

    Certificate    Store                 Allowed methods
    worker         worker or manager     worker methods
    manager        manager               manager methods
    manager        worker                worker methods
    any            removed or unknown    methods that need no certificate

Only the leader's store is authoritative. A follower may not have seen a recent join or promotion,
so it returns UNAVAILABLE instead of denying the call, and the client retries.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any

from google.protobuf.descriptor import MethodDescriptor

from swarmd.api.protos import plugin_pb2
from swarmd.errors import NotFoundError, PermissionDeniedError, SwarmError, UnavailableError
from swarmd.rpc import accounts
from swarmd.rpc.calls import Call
from swarmd.rpc.forward import Metadata, decode_caller
from swarmd.security.identity import MANAGER, WORKER, Caller, Identity, Peer


class NodeStatus(Enum):
    """A node's current membership, according to the store."""

    UNCHECKED = auto()  # no store is available, so the certificate is trusted
    MANAGER = auto()
    WORKER = auto()
    REMOVED = auto()
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class Rule:
    """The authorization option of a method.

    `insecure` methods need no certificate. `former_too` admits a demoted manager, so that it can
    discover its new role.
    """

    roles: frozenset[str]
    insecure: bool
    former_too: bool = False


def get_rule(method: MethodDescriptor) -> Rule:
    """Read a method's rule. A method without the option accepts only local callers."""
    option = method.GetOptions().Extensions[plugin_pb2.authorization]
    return Rule(frozenset(option.roles), option.insecure, option.former_too)


class CallContext:
    """The context passed to servicers: the caller, and a subset of grpcio's ServicerContext."""

    __slots__ = ("_authorizer", "_call", "_rule", "caller", "check_roles", "handled_locally")

    def __init__(self, call: Call, caller: Caller, rule: Rule, authorizer: "Authorizer") -> None:
        self._call = call
        self._rule = rule
        self._authorizer = authorizer
        self.caller = caller
        self.handled_locally = False
        """False if the call is forwarded. The leader then authorizes it with newer data."""
        self.check_roles: Callable[[], None] | None = None
        """Set on a stream that depends on roles. It raises once one of them is revoked."""

    def invocation_metadata(self) -> Metadata:
        return self._call.metadata

    def set_trailing_metadata(self, metadata: Metadata) -> None:
        self._call.trailing_metadata = metadata

    def time_remaining(self) -> float | None:
        return self._call.time_remaining()

    def check(self) -> None:
        """Raise if the caller is no longer authorized. Long calls repeat this check."""
        if self.check_roles is not None:
            self.check_roles()
        if self.handled_locally:
            self._authorizer.check_node_status(self._rule, self.caller)
        else:
            self._authorizer.check_not_removed(self.caller)


def get_caller(context: Any) -> Caller:
    """Return the caller from an untyped servicer context."""
    caller: Caller = context.caller
    return caller


def _unchecked_status(_: str) -> NodeStatus:
    return NodeStatus.UNCHECKED


class Authorizer:
    """The authorization checks of one manager.

    `get_status` looks up a node by ID. `is_authoritative` returns whether its results are known to
    be up to date.
    """

    def __init__(
        self,
        node: Identity,
        get_status: Callable[[str], NodeStatus] = _unchecked_status,
        is_authoritative: Callable[[], bool] = lambda: True,
    ) -> None:
        self._node = node
        self._get_status = get_status
        self._is_authoritative = is_authoritative

    def authorize(self, rule: Rule, peer: Peer, metadata: Metadata = ()) -> Caller:
        """Identify the caller, or raise PermissionDeniedError if the rule excludes it.

        This checks the role in the certificate; `check_node_status` checks the current role. If a
        manager forwarded the call, the caller is taken from the metadata. So is the account, if
        the web process or a follower acts for a user.
        """
        sender, forwarded_by = peer.identity, ""
        if sender is not None and sender.role == MANAGER and metadata:
            original_peer = decode_caller(metadata)
            if original_peer is not None and not self._rejection_reason(sender):
                peer, forwarded_by = original_peer, sender.node_id
        if (peer.local or forwarded_by) and (account := peer.account or accounts.decode(metadata)):
            peer = replace(peer, identity=sender, user=account.user, account=account)
        if peer.local:
            node = self._node
            caller = Caller(node.node_id, MANAGER, node.cluster_id, "", local=True)
            return replace(caller, user=peer.user, account=peer.account)
        reason = self._rejection_reason(peer.identity)
        if peer.identity is None or reason:
            if rule.insecure:
                return Caller("", "", "", peer.remote_addr, local=False, forwarded_by=forwarded_by)
            raise PermissionDeniedError(f"permission denied: {reason}")
        identity = peer.identity
        if not rule.insecure and identity.role not in rule.roles:
            raise _role_required_error(rule, f"node {identity.node_id} is {identity.role}")
        return Caller(
            identity.node_id,
            identity.role,
            identity.cluster_id,
            peer.remote_addr,
            local=False,
            server_host=peer.server_host,
            forwarded_by=forwarded_by,
            user=peer.user,
            account=peer.account,
        )

    def current_role(self, identity: Identity) -> str | None:
        """Return the lesser of the certified and the stored role; None for a non-member."""
        status = self._get_status(identity.node_id)
        if identity.cluster_id != self._node.cluster_id or status is NodeStatus.REMOVED:
            return None
        is_manager = status in (NodeStatus.MANAGER, NodeStatus.UNCHECKED)
        return MANAGER if is_manager and identity.role == MANAGER else WORKER

    def check_not_removed(self, caller: Caller) -> None:
        """Raise PermissionDeniedError if the caller was removed after its call started."""
        if not caller.local and self._get_status(caller.node_id) is NodeStatus.REMOVED:
            raise PermissionDeniedError(f"permission denied: {_removed_message(caller.node_id)}")

    def check_node_status(self, rule: Rule, caller: Caller) -> None:
        """Check the caller's current role against the rule.

        Raises PermissionDeniedError or NotFoundError, or UnavailableError if a retry may succeed.
        """
        if caller.local:
            return
        if caller.forwarded_by and not self._is_manager(caller.forwarded_by):
            sender = f"node {caller.forwarded_by}, which forwarded this call,"
            raise UnavailableError(f"{sender} is no longer a manager: try another manager")
        if rule.insecure:
            return
        status = self._get_status(caller.node_id)
        if status is NodeStatus.REMOVED:
            raise PermissionDeniedError(f"permission denied: {_removed_message(caller.node_id)}")
        error = None if rule.former_too else _status_error(rule, caller.node_id, status)
        if error is not None and not self._is_authoritative():
            raise UnavailableError(f"this manager's data may be out of date: {error}")
        if error is not None:
            raise error

    def _is_manager(self, node_id: str) -> bool:
        return self._get_status(node_id) in {NodeStatus.MANAGER, NodeStatus.UNCHECKED}

    def _rejection_reason(self, identity: Identity | None) -> str:
        if identity is None:
            return "no client certificate was presented"
        if identity.cluster_id != self._node.cluster_id:
            return f"the client certificate does not belong to cluster {self._node.cluster_id}"
        if self._get_status(identity.node_id) is NodeStatus.REMOVED:
            return _removed_message(identity.node_id)
        return ""


def _status_error(rule: Rule, node_id: str, status: NodeStatus) -> SwarmError | None:
    if status is NodeStatus.UNKNOWN:
        if WORKER in rule.roles:  # agents expect the same error as from the dispatcher
            return NotFoundError("node", node_id)
        return _role_required_error(rule, f"this cluster has no node {node_id}")
    if status is NodeStatus.WORKER and WORKER not in rule.roles:
        return _role_required_error(rule, f"node {node_id} is {WORKER} now")
    return None


def _role_required_error(rule: Rule, detail: str) -> PermissionDeniedError:
    required = " or ".join(sorted(rule.roles)) or "the control socket"
    return PermissionDeniedError(f"permission denied: this call requires {required}, but {detail}")


def _removed_message(node_id: str) -> str:
    return f"node {node_id} was removed from the cluster"  # agents match on "removed"
