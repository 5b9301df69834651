"""Authorization, from the (swarmd.v1.authorization) option on each method in the protos.

A certificate says what its node was when it was made. What it is now the store says: a manager that
was demoted, or removed, has a manager's certificate for months, and copies of it may lie anywhere.

    shown             by the store                  may call
    a worker's        a worker, a manager           what workers may
    a manager's       a manager                     what managers may
    a manager's       a worker                      what workers may
    any               removed, or never a node      what needs no certificate

The leader's copy of the store has the last word. A follower's may lag behind a node that has just
been promoted, or has just joined: what it would refuse is UNAVAILABLE there, to be tried again.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from google.protobuf.descriptor import MethodDescriptor

from swarmd.api.protos import plugin_pb2
from swarmd.errors import NotFoundError, PermissionDeniedError, SwarmError, UnavailableError
from swarmd.rpc.calls import Call
from swarmd.rpc.forward import Metadata, decode_caller
from swarmd.security.identity import MANAGER, WORKER, Caller, Identity, Peer


class NodeStatus(Enum):
    """What a node is now."""

    UNCHECKED = auto()  # by the certificate alone, where there is no store to ask
    MANAGER = auto()
    WORKER = auto()
    REMOVED = auto()
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class Rule:
    """A method's option: the roles that may call it, or that no certificate is needed.

    `former_too`: a former manager may still call it, to learn its present role.
    """

    roles: frozenset[str]
    insecure: bool
    former_too: bool = False


def get_rule(method: MethodDescriptor) -> Rule:
    """What the protos say; a method without the option is open to nobody but a local caller."""
    option = method.GetOptions().Extensions[plugin_pb2.authorization]
    return Rule(frozenset(option.roles), option.insecure, option.former_too)


class CallContext:
    """What a servicer knows of a call: its caller, and three methods by grpcio's names."""

    __slots__ = ("_authorizer", "_call", "_rule", "caller", "handled_locally")

    def __init__(self, call: Call, caller: Caller, rule: Rule, authorizer: "Authorizer") -> None:
        self._call = call
        self._rule = rule
        self._authorizer = authorizer
        self.caller = caller
        self.handled_locally = False
        """Not passed on to the leader, which judges the call by fresher data."""

    def invocation_metadata(self) -> Metadata:
        return self._call.metadata

    def set_trailing_metadata(self, metadata: Metadata) -> None:
        self._call.trailing_metadata = metadata

    def time_remaining(self) -> float | None:
        return self._call.time_remaining()

    def check(self) -> None:
        """Raises once its caller may not go on; to be asked again for as long as it lasts."""
        if self.handled_locally:
            self._authorizer.check_node_status(self._rule, self.caller)
        else:
            self._authorizer.check_not_removed(self.caller)


def get_caller(context: Any) -> Caller:
    """The sender of the call that this context belongs to."""
    found: Caller = context.caller
    return found


def _as_certified(_: str) -> NodeStatus:
    return NodeStatus.UNCHECKED


class Authorizer:
    """Identifies callers and decides what they may call, for one node of one cluster.

    `standing` says what a node is now, by its id; `is_sure` whether that is the last word.
    """

    def __init__(
        self,
        node: Identity,
        get_status: Callable[[str], NodeStatus] = _as_certified,
        is_authoritative: Callable[[], bool] = lambda: True,
    ) -> None:
        self._node = node
        self._standing = get_status
        self._is_sure = is_authoritative

    def authorize(self, rule: Rule, peer: Peer, metadata: Metadata = ()) -> Caller:
        """The caller; raises PermissionDeniedError when it may not call under this rule.

        That is by its certificate alone: `check_standing` goes by what its node is now. A manager
        may pass a call on: then the caller is the one that its metadata names.
        """
        sender, passed_on_by = peer.identity, ""
        if sender is not None and sender.role == MANAGER and metadata:
            behind = decode_caller(metadata)
            if behind is not None and not self._objection(sender):
                peer, passed_on_by = behind, sender.node_id
        if peer.local:
            return Caller(self._node.node_id, MANAGER, self._node.cluster_id, "", local=True)
        objection = self._objection(peer.identity)
        if peer.identity is None or objection:
            if rule.insecure:
                return Caller("", "", "", peer.remote_addr, local=False, forwarded_by=passed_on_by)
            raise PermissionDeniedError(f"permission denied: {objection}")
        shown = peer.identity
        if not rule.insecure and shown.role not in rule.roles:
            raise _needs(rule, f"node {shown.node_id} is {shown.role}")
        return Caller(
            shown.node_id,
            shown.role,
            shown.cluster_id,
            peer.remote_addr,
            local=False,
            server_host=peer.server_host,
            forwarded_by=passed_on_by,
        )

    def current_role(self, identity: Identity) -> str | None:
        """Return the lesser of the certified and the stored role; None for a non-member."""
        standing = self._standing(identity.node_id)
        if identity.cluster_id != self._node.cluster_id or standing is NodeStatus.REMOVED:
            return None
        is_manager = standing in (NodeStatus.MANAGER, NodeStatus.UNCHECKED)
        return MANAGER if is_manager and identity.role == MANAGER else WORKER

    def check_not_removed(self, caller: Caller) -> None:
        """Raises PermissionDeniedError for a node that was removed since its call began."""
        if not caller.local and self._standing(caller.node_id) is NodeStatus.REMOVED:
            raise PermissionDeniedError(f"permission denied: {_removed(caller.node_id)}")

    def check_node_status(self, rule: Rule, caller: Caller) -> None:
        """Raises for a node that is not, or is no longer, what its certificate says.

        PermissionDeniedError, or NotFoundError; UnavailableError where another try may help.
        """
        if caller.local:
            return
        if caller.forwarded_by and not self._is_manager(caller.forwarded_by):
            sender = f"node {caller.forwarded_by}, which passed this call on,"
            raise UnavailableError(f"{sender} is no manager any more: try another manager")
        if rule.insecure:
            return
        now = self._standing(caller.node_id)
        if now is NodeStatus.REMOVED:
            raise PermissionDeniedError(f"permission denied: {_removed(caller.node_id)}")
        refusal = None if rule.former_too else _refusal(rule, caller.node_id, now)
        if refusal is not None and not self._is_sure():
            raise UnavailableError(f"this manager may not have heard of it yet: {refusal}")
        if refusal is not None:
            raise refusal

    def _is_manager(self, node_id: str) -> bool:
        return self._standing(node_id) in {NodeStatus.MANAGER, NodeStatus.UNCHECKED}

    def _objection(self, shown: Identity | None) -> str:
        if shown is None:
            return "no client certificate was shown"
        if shown.cluster_id != self._node.cluster_id:
            return f"the client certificate is not of cluster {self._node.cluster_id}"
        if self._standing(shown.node_id) is NodeStatus.REMOVED:
            return _removed(shown.node_id)
        return ""


def _refusal(rule: Rule, node_id: str, now: NodeStatus) -> SwarmError | None:
    if now is NodeStatus.UNKNOWN:
        if WORKER in rule.roles:  # in the dispatcher's words, which agents know
            return NotFoundError("node", node_id)
        return _needs(rule, f"this cluster has no node {node_id}")
    if now is NodeStatus.WORKER and WORKER not in rule.roles:
        return _needs(rule, f"node {node_id} is {WORKER} now")
    return None


def _needs(rule: Rule, but: str) -> PermissionDeniedError:
    wanted = " or ".join(sorted(rule.roles)) or "the control socket"
    return PermissionDeniedError(f"permission denied: this call needs {wanted}, and {but}")


def _removed(node_id: str) -> str:
    return f"node {node_id} was removed from the cluster"
