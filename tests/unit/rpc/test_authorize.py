"""Who may call: by role, cluster and the list of removed nodes; a local caller always."""

import pytest

from swarmd.errors import NotFoundError, PermissionDeniedError, UnavailableError
from swarmd.rpc.authorize import Authorizer, NodeStatus, Rule, get_rule
from swarmd.rpc.forward import encode_caller
from swarmd.rpc.handlers import iter_services, method_path
from swarmd.security.identity import MANAGER, WORKER, Caller, Identity, Peer

NODE = Identity("me", MANAGER, "c1")
MANAGERS = Rule(frozenset({MANAGER}), insecure=False)
NODES = Rule(frozenset({MANAGER, WORKER}), insecure=False)
NOBODY = Rule(frozenset(), insecure=False)
ANYONE = Rule(frozenset(), insecure=True)
FORMER_TOO = Rule(frozenset({MANAGER}), insecure=False, former_too=True)
ADDR = "10.0.0.9:777"


def now(node_id):
    known = {"m": NodeStatus.MANAGER, "w": NodeStatus.WORKER, "removed": NodeStatus.REMOVED}
    return known.get(node_id, NodeStatus.UNKNOWN)


@pytest.fixture
def authorizer():
    return Authorizer(NODE, now)


def peer(node_id="n1", role=WORKER, cluster_id="c1"):
    return Peer(Identity(node_id, role, cluster_id), ADDR, local=False)


STRANGER = Peer(None, ADDR, local=False)


def test_a_local_caller_may_do_everything_in_the_nodes_name(authorizer):
    local = Peer(None, "", local=True)
    for rule in (MANAGERS, NODES, ANYONE, NOBODY):
        assert Caller("me", MANAGER, "c1", "", local=True) == authorizer.authorize(rule, local)


@pytest.mark.parametrize(("rule", "role"), [(MANAGERS, MANAGER), (NODES, WORKER), (ANYONE, WORKER)])
def test_a_certificate_of_a_fitting_role_is_its_nodes_caller(authorizer, rule, role):
    caller = authorizer.authorize(rule, peer(role=role))
    assert Caller("n1", role, "c1", ADDR, local=False) == caller


@pytest.mark.parametrize(
    ("rule", "caller", "why"),
    [
        (MANAGERS, peer(), "needs swarm-manager, and node n1 is swarm-worker"),
        (MANAGERS, STRANGER, "no client certificate"),
        (NODES, peer(cluster_id="c2"), "not of cluster c1"),
        (NODES, peer("removed"), "removed was removed"),
        (NOBODY, peer(role=MANAGER), "needs the control socket"),
    ],
)
def test_anyone_else_is_refused_with_the_reason(authorizer, rule, caller, why):
    with pytest.raises(PermissionDeniedError, match=why):
        authorizer.authorize(rule, caller)


@pytest.mark.parametrize("caller", [STRANGER, peer("removed"), peer(cluster_id="c2")])
def test_where_no_certificate_is_needed_one_that_does_not_count_is_as_none(authorizer, caller):
    assert Caller("", "", "", ADDR, local=False) == authorizer.authorize(ANYONE, caller)


def test_every_method_of_the_wire_says_who_may_call_it():
    silent = [method_path(m) for s in iter_services() for m in s.methods if get_rule(m) == NOBODY]
    assert ["/swarmd.v1.Autolock/Unlock"] == silent  # for the control socket alone


def test_only_the_three_calls_of_a_joining_node_need_no_certificate():
    open_to_all = {method_path(m).rpartition("/")[2] for s in iter_services() for m in s.methods
                   if get_rule(m).insecure}  # fmt: skip
    assert {
        "GetRootCACertificate",
        "IssueNodeCertificate",
        "NodeCertificateStatus",
    } == open_to_all


def test_a_node_removed_during_its_call_hears_no_more(authorizer):
    gone = Caller("removed", WORKER, "c1", ADDR, local=False)
    with pytest.raises(PermissionDeniedError, match="node removed was removed"):
        authorizer.check_not_removed(gone)
    authorizer.check_not_removed(Caller("n1", WORKER, "c1", ADDR, local=False))
    authorizer.check_not_removed(Caller("removed", MANAGER, "c1", "", local=True))


def called(node_id, role=MANAGER, sender=""):
    return Caller(node_id, role, "c1", ADDR, local=False, forwarded_by=sender)


@pytest.mark.parametrize(
    ("rule", "caller"),
    [
        (MANAGERS, called("m")),
        (NODES, called("m")),
        (NODES, called("w", WORKER)),
        (NODES, called("w")),  # its agent goes on with the certificate that it has
        (ANYONE, called("w")),  # it asks for a worker's certificate with its old one
        (FORMER_TOO, called("w")),
        (MANAGERS, called("m", sender="m")),
    ],
)
def test_a_node_may_do_what_it_is_now(authorizer, rule, caller):
    authorizer.check_node_status(rule, caller)


@pytest.mark.parametrize(
    ("rule", "caller", "error", "why"),
    [
        (MANAGERS, called("w"), PermissionDeniedError, "node w is swarm-worker now"),
        (MANAGERS, called("never there"), PermissionDeniedError, "has no node never there"),
        (NODES, called("never there", WORKER), NotFoundError, "never there"),
        (FORMER_TOO, called("removed"), PermissionDeniedError, "was removed"),
        (NODES, called("w", WORKER, sender="w"), UnavailableError, "is no manager any more"),
        (ANYONE, called("", "", sender="removed"), UnavailableError, "is no manager any more"),
    ],
)
def test_a_certificate_gives_no_right_that_its_node_has_lost(authorizer, rule, caller, error, why):
    with pytest.raises(error, match=why):
        authorizer.check_node_status(rule, caller)


@pytest.mark.parametrize("node_id", ["w", "never there"])
def test_a_follower_that_may_lag_behind_refuses_nobody_for_good(node_id):
    follower = Authorizer(NODE, now, is_authoritative=lambda: False)
    with pytest.raises(UnavailableError, match="may not have heard of it yet"):
        follower.check_node_status(MANAGERS, called(node_id))
    with pytest.raises(PermissionDeniedError, match="was removed"):
        follower.check_node_status(MANAGERS, called("removed"))


def test_a_manager_speaks_in_the_name_of_who_called_it(authorizer):
    behind = Caller("w", WORKER, "c1", "10.0.0.1:1", local=False)
    caller = authorizer.authorize(NODES, peer("m", MANAGER), encode_caller(behind))
    assert ("w", WORKER, "m") == (caller.node_id, caller.role, caller.forwarded_by)
