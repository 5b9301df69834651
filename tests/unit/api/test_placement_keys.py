"""Placements that no node can ever satisfy."""

import pytest

from swarmd import api
from swarmd.api.placement_keys import KEYS, find_mistakes, unmet
from workers.manager.placement import constraints


@pytest.mark.parametrize(
    ("expression", "said"),
    [
        ("mining==dd", "a label of nodes is written node.labels.mining"),
        ("mining != dd", "a label of nodes is written node.labels.mining"),
        ("node.label.zone==a", "did you mean node.labels.zone?"),
        ("node.labels.==a", "did you mean node.labels.NAME?"),
        ("node.hostame==a", "did you mean node.hostname?"),
        ("Node.Role==manager", "did you mean node.role?"),
        ("node.role==managers", "a role is manager or worker"),
    ],
)
def test_a_constraint_that_no_node_fits_is_told(expression: str, said: str):
    placement = api.Placement(constraints=["node.role==worker", expression])
    assert [("constraints", 1, f"no node fits {expression}: {said}")] == list(
        find_mistakes(placement)
    )


@pytest.mark.parametrize("key", [*KEYS, "node.labels.a", "Engine.Labels.a"])
def test_what_the_manager_knows_is_no_cause_for_doubt(key: str):
    assert constraints.value(key, api.Node()) is not None
    assert [] == list(find_mistakes(api.Placement(constraints=[f"{key}!=worker"])))


def test_to_spread_over_anything_but_a_label_is_told():
    placement = api.Placement()
    for descriptor in ("node.labels.zone", "node.label.zone"):
        placement.preferences.add().spread.spread_descriptor = descriptor
    (found,) = find_mistakes(placement)
    meant = "node.label.zone spreads over nothing: did you mean node.labels.zone?"
    assert ("preferences", 1, meant) == found


def test_a_label_that_no_node_has_yet_is_told_with_the_command_that_gives_it():
    node = api.Node()
    node.description.hostname = "vm"
    node.spec.annotations.labels["zone"] = "A"
    wanted = ["node.labels.zone==a", "node.labels.disk==ssd", "node.labels.os!=x", "node.id==1"]
    placement = api.Placement(constraints=[*wanted, "node.hostname==vm", "node.hostname==vm2"])
    assert [
        "no node fits node.labels.disk==ssd yet: swarmctl node update --label-add disk=ssd NODE",
        "no node fits node.hostname==vm2 yet",
    ] == list(unmet(placement, [node]))
