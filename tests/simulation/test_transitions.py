"""Every simulated task transition is in SwarmKit's model or is a documented extension."""

from swarmd import api
from tests.simulation.transitions import (
    AGENT,
    EXTENSIONS,
    MODEL,
    UNREACHABLE,
    name_transition,
    transitive_closure,
)

RARE = {("reaper", state, "none") for state in ("new", "pending", "rejected", "orphaned")}


def observed_transitions(summary):
    seen = {name_transition(*transition) for transition in summary.transitions}
    return {entry for entry in seen if entry[0] != "unknown"}  # actor lost in a crash


def test_every_observed_transition_is_allowed_for_its_actor(summary):
    extensions = {(before, after) for actor, before, after in EXTENSIONS if actor == "agent"}
    agents = {("agent", *pair) for pair in transitive_closure(frozenset(AGENT | extensions))}
    assert set() == observed_transitions(summary) - MODEL - EXTENSIONS.keys() - agents


def test_every_reachable_transition_is_observed(summary):
    seen = observed_transitions(summary)
    steps = {(before, after) for actor, before, after in seen if actor == "agent"}
    closure = transitive_closure(AGENT)

    def is_observed(actor, before, after):
        """Return whether the transition occurred, possibly inside a coalesced agent report."""
        if actor != "agent":
            return (actor, before, after) in seen
        return any(
            (a == before or (a, before) in closure) and (after == d or (after, d) in closure)
            for a, d in steps
        )

    missing = {entry for entry in MODEL if not is_observed(*entry)}
    assert set() == missing - UNREACHABLE.keys() - RARE


def test_only_a_late_result_moves_backward():
    rank = {name.lower(): number for name, number in api.TaskState.items()}
    ordinary = [entry for entry in MODEL | EXTENSIONS.keys() if "none" not in entry[1:]]
    assert [("agent", "failed", "complete")] == [
        entry for entry in ordinary if rank[entry[1]] >= rank[entry[2]]
    ]
