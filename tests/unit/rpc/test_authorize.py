"""Tests for authorization by role, cluster and current node status."""

import pytest

from swarmd.errors import NotFoundError, PermissionDeniedError, UnavailableError
from swarmd.rpc.authorize import Authorizer, NodeStatus, Rule, get_rule
from swarmd.rpc.forward import encode_caller
from swarmd.rpc.handlers import iter_services, method_path
from swarmd.security.identity import MANAGER, WORKER, Caller, Identity, Peer

NODE = Identity("me", MANAGER, "c1")
MANAGERS = Rule(frozenset({MANAGER}), insecure=False)
NODES = Rule(frozenset({MANAGER, WORKER}), insecure=False)
LOCAL_ONLY = Rule(frozenset(), insecure=False)
ANYONE = Rule(frozenset(), insecure=True)
FORMER_TOO = Rule(frozenset({MANAGER}), insecure=False, former_too=True)
ADDR = "10.0.0.9:777"


def get_status(node_id):
    known = {"m": NodeStatus.MANAGER, "w": NodeStatus.WORKER, "removed": NodeStatus.REMOVED}
    return known.get(node_id, NodeStatus.UNKNOWN)


@pytest.fixture
def authorizer():
    return Authorizer(NODE, get_status)


def peer(node_id="n1", role=WORKER, cluster_id="c1"):
    return Peer(Identity(node_id, role, cluster_id), ADDR, local=False)


ANONYMOUS = Peer(None, ADDR, local=False)


def test_local_caller_acts_as_this_node(authorizer):
    local = Peer(None, "", local=True)
    for rule in (MANAGERS, NODES, ANYONE, LOCAL_ONLY):
        assert Caller("me", MANAGER, "c1", "", local=True) == authorizer.authorize(rule, local)


@pytest.mark.parametrize(("rule", "role"), [(MANAGERS, MANAGER), (NODES, WORKER), (ANYONE, WORKER)])
def test_allowed_role_is_authorized(authorizer, rule, role):
    caller = authorizer.authorize(rule, peer(role=role))
    assert Caller("n1", role, "c1", ADDR, local=False) == caller


@pytest.mark.parametrize(
    ("rule", "caller", "message"),
    [
        (MANAGERS, peer(), "requires swarm-manager, but node n1 is swarm-worker"),
        (MANAGERS, ANONYMOUS, "no client certificate"),
        (NODES, peer(cluster_id="c2"), "does not belong to cluster c1"),
        (NODES, peer("removed"), "removed was removed"),
        (LOCAL_ONLY, peer(role=MANAGER), "requires the control socket"),
    ],
)
def test_denial_includes_reason(authorizer, rule, caller, message):
    with pytest.raises(PermissionDeniedError, match=message):
        authorizer.authorize(rule, caller)


@pytest.mark.parametrize("caller", [ANONYMOUS, peer("removed"), peer(cluster_id="c2")])
def test_insecure_method_treats_invalid_certificate_as_anonymous(authorizer, caller):
    assert Caller("", "", "", ADDR, local=False) == authorizer.authorize(ANYONE, caller)


def test_every_remote_method_has_a_rule():
    local_only = [
        method_path(m) for s in iter_services() for m in s.methods if get_rule(m) == LOCAL_ONLY
    ]
    assert ["/swarmd.v1.Autolock/Unlock", "/swarmd.v1.LocalStore/GetOwnPayloads"] == local_only


def test_only_join_methods_allow_anonymous_callers():
    open_to_all = {method_path(m).rpartition("/")[2] for s in iter_services() for m in s.methods
                   if get_rule(m).insecure}  # fmt: skip
    assert {
        "GetRootCACertificate",
        "IssueNodeCertificate",
        "NodeCertificateStatus",
    } == open_to_all


def test_node_removed_during_call_is_denied(authorizer):
    removed = Caller("removed", WORKER, "c1", ADDR, local=False)
    with pytest.raises(PermissionDeniedError, match="node removed was removed"):
        authorizer.check_not_removed(removed)
    authorizer.check_not_removed(Caller("n1", WORKER, "c1", ADDR, local=False))
    authorizer.check_not_removed(Caller("removed", MANAGER, "c1", "", local=True))


def make_caller(node_id, role=MANAGER, sender=""):
    return Caller(node_id, role, "c1", ADDR, local=False, forwarded_by=sender)


@pytest.mark.parametrize(
    ("rule", "caller"),
    [
        (MANAGERS, make_caller("m")),
        (NODES, make_caller("m")),
        (NODES, make_caller("w", WORKER)),
        (NODES, make_caller("w")),  # a demoted node's agent keeps using its old certificate
        (ANYONE, make_caller("w")),  # and uses it to request a worker certificate
        (FORMER_TOO, make_caller("w")),
        (MANAGERS, make_caller("m", sender="m")),
    ],
)
def test_current_role_is_allowed(authorizer, rule, caller):
    authorizer.check_node_status(rule, caller)


@pytest.mark.parametrize(
    ("rule", "caller", "error", "message"),
    [
        (MANAGERS, make_caller("w"), PermissionDeniedError, "node w is swarm-worker now"),
        (MANAGERS, make_caller("never there"), PermissionDeniedError, "has no node never there"),
        (NODES, make_caller("never there", WORKER), NotFoundError, "never there"),
        (FORMER_TOO, make_caller("removed"), PermissionDeniedError, "was removed"),
        (NODES, make_caller("w", WORKER, sender="w"), UnavailableError, "is no longer a manager"),
        (ANYONE, make_caller("", "", sender="removed"), UnavailableError, "is no longer a manager"),
    ],
)
def test_outdated_certificate_is_denied(authorizer, rule, caller, error, message):
    with pytest.raises(error, match=message):
        authorizer.check_node_status(rule, caller)


@pytest.mark.parametrize("node_id", ["w", "never there"])
def test_follower_returns_retryable_error_unless_node_was_removed(node_id):
    follower = Authorizer(NODE, get_status, is_authoritative=lambda: False)
    with pytest.raises(UnavailableError, match="may be out of date"):
        follower.check_node_status(MANAGERS, make_caller(node_id))
    with pytest.raises(PermissionDeniedError, match="was removed"):
        follower.check_node_status(MANAGERS, make_caller("removed"))


def test_forwarded_call_uses_original_caller(authorizer):
    original = Caller("w", WORKER, "c1", "10.0.0.1:1", local=False)
    caller = authorizer.authorize(NODES, peer("m", MANAGER), encode_caller(original))
    assert ("w", WORKER, "m") == (caller.node_id, caller.role, caller.forwarded_by)


def test_workers_can_call_only_agent_methods():
    allowed = {
        service.name: " ".join(sorted(names))
        for service in iter_services()
        if (names := [m.name for m in service.methods if WORKER in get_rule(m).roles])
    }
    assert allowed == {
        "Artifacts": "Download",
        "ArtifactRetention": "ListRetained",
        "Data": "ReportData",
        "Discovery": "Follow",
        "Dispatcher": "Assignments Heartbeat Session Tasks UpdateTaskStatus UpdateVolumeStatus",
        "LogBroker": "ListenSubscriptions PublishLogs",
        "Maintenance": "ListHoldings",
        "NodeCalls": "AnswerCall WatchCalls",
        "NodeLoss": "FollowProbes RenewLeases ReportProbes",
        "Proxy": "FollowSites ReportSites",
        "ResourceAllocator": "AttachNetwork DetachNetwork",
    }
