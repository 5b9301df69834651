"""The task state transitions that each component may perform.

MODEL lists the transitions in design/tla/Tasks.tla of moby/swarmkit. An agent reports only its
latest state, so any chain of agent transitions may appear as a single one. EXTENSIONS lists the
transitions that the model omits, each with a justification.
"""

from typing import Final

from swarmd import api

NONE: Final = "none"  # the task does not exist
Transition = tuple[str, str, str]

_STARTUP_STATES: Final = ("assigned", "accepted", "preparing", "ready", "starting")

AGENT: Final = frozenset(
    {
        ("assigned", "accepted"),
        ("accepted", "preparing"),
        ("preparing", "ready"),
        ("ready", "starting"),
        ("starting", "running"),
        ("running", "complete"),
        ("running", "failed"),
        ("running", "shutdown"),
        *((state, "rejected") for state in _STARTUP_STATES),
        *((state, "orphaned") for state in (*_STARTUP_STATES, "running")),
    }
)
MODEL: Final[frozenset[Transition]] = frozenset(
    {
        ("orchestrator", NONE, "new"),
        ("allocator", "new", "pending"),
        ("scheduler", "pending", "assigned"),
        *(("agent", before, after) for before, after in AGENT),
        *(
            ("reaper", state, NONE)
            for state in ("new", "pending", "rejected", "complete", "failed", "shutdown")
        ),
        ("reaper", "orphaned", NONE),
    }
)

_STOPPED: Final = "the model only stops running tasks, but an agent also stops starting ones"
_START_FAILED: Final = "a failed start leads to FAILED, as in SwarmKit's agent, not REJECTED"
_ENFORCED: Final = "the model omits the constraint enforcer, which rejects ineligible tasks"
_REMOVED: Final = "removing a node orphans its tasks at once; in the model a node only goes down"
_NO_ALLOCATION: Final = "a task without ports and networks bypasses the allocator"
_DELETED: Final = "orchestrators delete the stopped tasks of removed slots and nodes"

EXTENSIONS: Final[dict[Transition, str]] = {
    ("orchestrator", "new", "pending"): _NO_ALLOCATION,
    ("user", NONE, "new"): "a start or a deployment creates the task of a replica that is down",
    ("orchestrator", NONE, "complete"): "a rollback skips a job",
    ("agent", "failed", "complete"): "a migration whose outcome was unknown had succeeded",
    ("user", "new", "pending"): _NO_ALLOCATION,
    **{("agent", state, "shutdown"): _STOPPED for state in _STARTUP_STATES},
    ("agent", "starting", "failed"): _START_FAILED,
    ("scheduler", "pending", "shutdown"): "a task that should stop is never assigned",
    **{
        ("enforcer", state, "rejected"): _ENFORCED
        for state in ("new", "pending", *_STARTUP_STATES, "running")
    },
    **{
        ("user", state, "orphaned"): _REMOVED
        for state in ("new", "pending", *_STARTUP_STATES, "running")
    },
    **{
        ("orchestrator", state, NONE): _DELETED
        for state in ("new", "pending", "complete", "failed", "rejected", "shutdown", "orphaned")
    },
    **{
        ("user", state, NONE): "an update deletes the waiting tasks of a scheduled run"
        for state in ("new", "pending", "assigned", "accepted", "preparing", "ready", "rejected")
    },
    ("orchestrator", "running", NONE): "the tasks of a removed node are deleted",
}

UNREACHABLE: Final[dict[Transition, str]] = {
    **{
        ("agent", state, "orphaned"): "tasks are orphaned only after a node is down for a day"
        for state in (*_STARTUP_STATES, "running")
    },
    ("agent", "starting", "rejected"): _START_FAILED,
    **{
        ("agent", state, "rejected"): "swarmd's agent only rejects tasks while preparing"
        for state in ("assigned", "accepted", "ready")
    },
}
"""Transitions in the model that no scenario can produce, with the reason."""

_ACTORS: Final = {
    "Orchestrator": "orchestrator",
    "DataMover": "orchestrator",
    "Allocator": "allocator",
    "Scheduler": "scheduler",
    "Dispatcher": "agent",
    "Reaper": "reaper",
    "ConstraintEnforcer": "enforcer",
    "DeploymentRunner": "user",
    "user": "user",
}


def name_transition(actor: str, before: int, after: int) -> Transition:
    """Convert a transition recorded by the simulation to the names used in these tables."""
    return _ACTORS.get(actor, actor), _name(before), _name(after)


def transitive_closure(transitions: frozenset[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return the transitions and every chain of them."""
    closure = set(transitions)
    while True:
        longer = {(a, d) for a, b in closure for c, d in closure if b == c} - closure
        if not longer:
            return closure
        closure |= longer


def _name(state: int) -> str:
    return NONE if state < 0 else api.TaskState.Name(api.TaskState.ValueType(state)).lower()
