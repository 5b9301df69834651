"""Placements that no node can ever satisfy."""

import pytest

from swarmd import api
from swarmd.rules.scheduling.placement_keys import KEYS, find_mistakes, unmet
from workers.manager.common.placement import constraints


@pytest.mark.parametrize(
    ("expression", "hint"),
    [
        ("mining==dd", "for a node label, use node.labels.mining"),
        ("mining != dd", "for a node label, use node.labels.mining"),
        ("node.label.zone==a", "did you mean node.labels.zone?"),
        ("node.labels.==a", "did you mean node.labels.NAME?"),
        ("node.hostame==a", "did you mean node.hostname?"),
        ("Node.Role==manager", "did you mean node.role?"),
        ("node.role==managers", "a role is manager or worker"),
    ],
)
def test_impossible_constraint_is_reported(expression: str, hint: str):
    placement = api.Placement(constraints=["node.role==worker", expression])
    assert [("constraints", 1, f"no node matches {expression}: {hint}")] == list(
        find_mistakes(placement)
    )


@pytest.mark.parametrize("key", [*KEYS, "node.labels.a", "Engine.Labels.a"])
def test_supported_keys_are_not_reported(key: str):
    assert constraints.value(key, api.Node()) is not None
    assert [] == list(find_mistakes(api.Placement(constraints=[f"{key}!=worker"])))


def test_spreading_over_a_non_label_is_reported():
    placement = api.Placement()
    for descriptor in ("node.labels.zone", "node.label.zone"):
        placement.preferences.add().spread.spread_descriptor = descriptor
    (mistake,) = find_mistakes(placement)
    message = "spreading over node.label.zone has no effect: did you mean node.labels.zone?"
    assert ("preferences", 1, message) == mistake


def test_missing_label_is_reported_with_a_fix():
    node = api.Node()
    node.description.hostname = "vm"
    node.spec.annotations.labels["zone"] = "A"
    expressions = [
        "node.labels.zone==a",
        "node.labels.disk==ssd",
        "node.labels.os!=x",
        "node.id==1",
    ]
    placement = api.Placement(constraints=[*expressions, "node.hostname==vm", "node.hostname==vm2"])
    assert [
        "no node matches node.labels.disk==ssd yet: swarmctl node update --label-add disk=ssd NODE",
        "no node matches node.hostname==vm2 yet",
    ] == list(unmet(placement, [node]))
