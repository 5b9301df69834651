"""The subprocesses and configuration for each node state."""

from dataclasses import replace

import pytest

from swarmd.ipc.messages import Configure, Locked, LogLevel, Managers, NodeChanged, UnlockKey
from swarmd.node.plan import (
    Need,
    NodeFacts,
    config_messages,
    missing,
    role_in_certificate,
    wanted_workers,
    with_identity,
    with_lock,
)
from tests.unit.node.certificates import certificate

FIRST = NodeFacts()
JOINING = NodeFacts(joins=True)
MANAGER = NodeFacts(role="manager", node_id="n", cluster_id="c", remote_addr="10.0.0.1:4242")
WORKER = NodeFacts(role="worker", node_id="n", cluster_id="c")
CONFIGURE, LEVEL = Configure("{}"), LogLevel("info")


@pytest.mark.parametrize(
    ("facts", "workers"),
    [
        (FIRST, {"manager": Need.RUN, "agent": Need.WAIT}),
        (JOINING, {"agent": Need.RUN}),
        (MANAGER, {"manager": Need.RUN, "agent": Need.RUN}),
        (
            replace(MANAGER, quorum=True),
            {"etcd": Need.RUN, "manager": Need.RUN, "agent": Need.RUN},
        ),
        (WORKER, {"agent": Need.RUN}),
        (replace(WORKER, networked=True), {"agent": Need.RUN, "names": Need.BESIDE}),
        (replace(WORKER, quorum=True), {"agent": Need.RUN}),
        (NodeFacts(joins=True, role="manager"), {"manager": Need.RUN, "agent": Need.RUN}),
    ],
)
def test_subprocesses_for_each_role(facts, workers):
    assert workers == wanted_workers(facts)


def test_agent_waits_until_the_node_is_unlocked():
    locked = with_lock(MANAGER, Locked("LOCKED: …"))
    assert {"manager": Need.RUN, "agent": Need.WAIT} == wanted_workers(locked)
    assert "LOCKED: …" == missing(locked, {"manager", "agent"})
    unlocked = with_lock(locked, UnlockKey("SWMKEY-1-x"))
    assert "" == missing(unlocked, {"manager", "agent"})
    for messages in config_messages(unlocked, CONFIGURE, LEVEL).values():
        assert (UnlockKey("SWMKEY-1-x"), CONFIGURE) == messages[:2]


def test_unlock_key_is_hidden_from_repr():
    facts = with_lock(MANAGER, UnlockKey("SWMKEY-1-x"))
    assert "SWMKEY" not in repr(facts) + repr(UnlockKey("SWMKEY-1-x"))


def test_manager_starts_before_the_agent():
    assert ["manager", "agent"] == list(wanted_workers(MANAGER))


def test_first_manager_sets_the_identity():
    facts = with_identity(FIRST, "manager", NodeChanged("n", "c", "manager", "10.0.0.1:4242"))
    assert facts == MANAGER


def test_joining_agent_sets_the_role():
    facts = with_identity(JOINING, "agent", NodeChanged("n", "c", "manager"))
    assert {"manager", "agent"} == set(wanted_workers(facts))


def test_demotion_removes_only_the_manager():
    facts = with_identity(MANAGER, "agent", NodeChanged("n", "c", "worker"))
    assert facts == WORKER
    assert {"agent": Need.RUN} == wanted_workers(facts)


def test_stopping_manager_cannot_undo_a_demotion():
    assert with_identity(WORKER, "manager", NodeChanged("n", "c", "manager", "a:1")) == WORKER


def test_agent_report_keeps_the_manager_address():
    assert with_identity(MANAGER, "agent", NodeChanged("n", "c", "manager")) == MANAGER


@pytest.mark.parametrize(
    ("facts", "running", "reason"),
    [
        (FIRST, {"manager"}, "waiting for a certificate"),
        (MANAGER, set(), "waiting for its API and agent"),
        (MANAGER, {"manager"}, "waiting for its agent"),
        (MANAGER, {"agent", "manager"}, ""),
        (WORKER, {"agent"}, ""),
        (WORKER, {"manager"}, "waiting for its agent"),
    ],
)
def test_readiness_requires_all_required_subprocesses(facts, running, reason):
    assert reason == missing(facts, running)


def test_first_agent_is_not_configured_initially():
    assert {"manager": (CONFIGURE, LEVEL), "agent": ()} == config_messages(FIRST, CONFIGURE, LEVEL)


def test_agent_receives_the_local_manager_address():
    messages = config_messages(MANAGER, CONFIGURE, LEVEL)
    assert (CONFIGURE, LEVEL, Managers(("10.0.0.1:4242",))) == messages["agent"]


@pytest.mark.parametrize(
    ("pem", "role"),
    [
        (certificate("swarm-manager"), "manager"),
        (certificate("swarm-worker"), "worker"),
        (certificate("swarm-worker") + certificate("swarm-manager"), "worker"),
        (certificate(), ""),
        (certificate("swarm-king"), ""),
        (b"", ""),
        (b"not a certificate", ""),
        (b"-----BEGIN CERTIFICATE-----\nA\n-----END CERTIFICATE-----", ""),
    ],
)
def test_role_is_extracted_from_the_certificate(pem, role):
    assert role == role_in_certificate(pem)
