"""Node state predicates and etcd version compatibility."""

import pytest

from swarmd import api
from swarmd.api import nodes
from tests.support.objects import builders

Availability = api.NodeSpec.Availability
NodeState = api.NodeStatus.State


def test_deleted_node_cannot_keep_or_take_tasks():
    assert not nodes.can_keep_tasks(None)
    assert not nodes.can_take_tasks(None)


def test_paused_node_keeps_tasks_but_takes_none():
    paused = builders.node(availability=Availability.PAUSE)
    assert nodes.can_keep_tasks(paused)
    assert not nodes.can_take_tasks(paused)


def test_drained_or_down_node_cannot_keep_tasks():
    assert not nodes.can_keep_tasks(builders.node(availability=Availability.DRAIN))
    assert not nodes.can_keep_tasks(builders.node(state=NodeState.DOWN))


def test_unknown_or_disconnected_node_keeps_tasks():
    assert nodes.can_keep_tasks(builders.node(state=NodeState.UNKNOWN))
    assert nodes.can_keep_tasks(builders.node(state=NodeState.DISCONNECTED))
    assert not nodes.can_take_tasks(builders.node(state=NodeState.UNKNOWN))


def test_is_manager_ignores_the_desired_role():
    promoted = builders.node(spec={"desired_role": api.NodeRole.MANAGER})
    assert not nodes.is_manager(promoted)
    assert nodes.is_manager(builders.node(role=api.NodeRole.MANAGER))


def with_etcd(version: str) -> api.Node:
    node = builders.node()
    if version:
        node.description.engine.plugins.add(type=nodes.QUORUM_PLUGIN, name=f"etcd-{version}")
    return node


@pytest.mark.parametrize(
    ("version", "managers", "fits"),
    [
        ("3.4.23", ["3.5.26", "3.5.9"], False),
        ("3.4.23", ["3.5.26", "3.4.9"], True),
        ("3.5.1", ["3.5.26"], True),
        ("3.10.0", ["3.9.1"], True),
        ("3.4.23", ["", ""], True),
        ("", ["3.5.26"], True),  # older releases do not report the version
    ],
)
def test_etcd_older_than_all_managers_cannot_join(version, managers, fits):
    assert fits == (not nodes.why_too_old(version, map(with_etcd, managers)))
