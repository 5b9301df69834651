"""Tests for AssignmentSet."""

from types import SimpleNamespace
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd import api
from tests.support.objects import builders
from workers.manager.dispatcher.assignments import AssignmentSet, affects_agent

ASSIGNED, RUNNING, COMPLETE = (
    api.TaskState.ASSIGNED,
    api.TaskState.RUNNING,
    api.TaskState.COMPLETE,
)
REMOVE = api.AssignmentChange.AssignmentAction.REMOVE
SECRETS = {name: api.Secret(id=name) for name in ("s1", "s2")}
CONFIGS = {name: api.Config(id=name) for name in ("c1", "c2")}


def view(tasks: dict[str, api.Task]) -> Any:
    """Return a minimal store view."""
    return SimpleNamespace(tasks=tasks, secrets=SECRETS, configs=CONFIGS, volumes={})


def task(
    name: str, *, state: int = ASSIGNED, needs: tuple[str, ...] = (), node: str = "n1"
) -> api.Task:
    result = api.Task(id=name, node_id=node, desired_state=RUNNING)
    result.status.state = api.TaskState.ValueType(state)
    for item in needs:
        if item.startswith("s"):
            result.spec.container.secrets.add(secret_id=item)
        else:
            result.spec.container.configs.add(config_id=item)
    return result


def summarize(changes: list[api.AssignmentChange]) -> list[str]:
    return [_format_change(change) for change in changes]


def _format_change(change: api.AssignmentChange) -> str:
    field = change.assignment.WhichOneof("item")
    assert field is not None
    sign = "-" if change.action == REMOVE else "+"
    return f"{sign}{getattr(change.assignment, field).id}"


def update(assignments: AssignmentSet, *tasks: api.Task) -> list[str]:
    return summarize(
        assignments.update(view({item.id: item for item in tasks}), [t.id for t in tasks])
    )


def test_dependencies_are_added_before_task_and_removed_after_it() -> None:
    assignments = AssignmentSet("n1")
    assert ["+s1", "+c1", "+t1"] == update(assignments, task("t1", needs=("s1", "c1")))
    assert ["-t1", "-s1", "-c1"] == summarize(assignments.update(view({}), ["t1"]))


def test_shared_secret_is_sent_once_and_removed_with_last_task() -> None:
    assignments = AssignmentSet("n1")
    first, second = task("t1", needs=("s1",)), task("t2", needs=("s1",))
    assert ["+s1", "+t1"] == update(assignments, first)
    assert ["+t2"] == update(assignments, second)
    assert ["-t1"] == summarize(assignments.update(view({"t2": second}), ["t1"]))
    assert ["-t2", "-s1"] == summarize(assignments.update(view({}), ["t2"]))


def test_finished_task_releases_secrets_but_stays_assigned() -> None:
    assignments = AssignmentSet("n1")
    update(assignments, task("t1", needs=("s1",)))
    assert ["-s1"] == update(assignments, task("t1", needs=("s1",), state=COMPLETE))
    assert [] == update(assignments, task("t1", needs=("s1",), state=COMPLETE))


def test_already_finished_task_is_sent_without_secrets() -> None:
    assert ["+t1"] == update(AssignmentSet("n1"), task("t1", needs=("s1",), state=COMPLETE))


def test_missing_secret_does_not_block_task() -> None:
    assert ["+t1"] == update(AssignmentSet("n1"), task("t1", needs=("s9",)))


def test_driver_secret_is_not_sent() -> None:
    secret = api.Secret(id="s1", spec=api.SecretSpec(driver=api.Driver(name="vault")))
    tx = SimpleNamespace(
        tasks={"t1": task("t1", needs=("s1",))}, secrets={"s1": secret}, configs={}
    )
    assert ["+t1"] == summarize(AssignmentSet("n1").update(tx, ["t1"]))


def test_resource_reference_is_dependency() -> None:
    result = task("t1")
    result.spec.resource_references.add(resource_id="c2", resource_type=api.ResourceType.CONFIG)
    assert ["+c2", "+t1"] == update(AssignmentSet("n1"), result)


def test_unassigned_and_foreign_tasks_are_not_sent() -> None:
    assignments = AssignmentSet("n1")
    assert [] == update(assignments, task("t1", state=api.TaskState.PENDING), task("t2", node="n2"))


def test_desired_state_change_is_sent_but_status_change_is_not() -> None:
    assignments = AssignmentSet("n1")
    update(assignments, task("t1"))
    assert [] == update(assignments, task("t1", state=RUNNING))
    stopping = task("t1", state=RUNNING)
    stopping.desired_state = api.TaskState.SHUTDOWN
    assert ["+t1"] == update(assignments, stopping)


def test_affects_agent() -> None:
    pending, assigned = task("t", state=api.TaskState.PENDING), task("t")
    running, finished = task("t", state=RUNNING), task("t", state=COMPLETE)
    assert affects_agent(pending, assigned)
    assert not affects_agent(assigned, running)
    assert affects_agent(running, finished)
    other = builders.task()
    other.CopyFrom(running)
    other.endpoint.ports.add(published_port=80)
    assert affects_agent(running, other)


TASKS = st.builds(
    task,
    name=st.sampled_from(["t1", "t2", "t3"]),
    state=st.sampled_from([64, 192, 512, 576, 704]),
    needs=st.sets(st.sampled_from(["s1", "s2", "c1", "c2"])).map(lambda s: tuple(sorted(s))),
    node=st.sampled_from(["n1", "n1", "n1", "n2"]),
)
STEPS = st.lists(st.one_of(TASKS, st.sampled_from(["t1", "t2", "t3"])), max_size=12)


def apply(state: dict[str, Any], changes: list[api.AssignmentChange]) -> None:
    for change in changes:
        field = change.assignment.WhichOneof("item")
        assert field is not None
        item = getattr(change.assignment, field)
        if change.action == REMOVE:
            assert item.id in state, "removal of an assignment that was never sent"
            del state[item.id]
        else:
            state[item.id] = item


@settings(max_examples=300)
@given(steps=STEPS)
def test_incremental_changes_equal_complete_set(steps) -> None:
    tasks: dict[str, api.Task] = {}
    assignments, state = AssignmentSet("n1"), {}
    for step in steps:
        name = step if isinstance(step, str) else step.id
        before = tasks.pop(name, None)
        if not isinstance(step, str) and is_valid_transition(before, step):
            tasks[name] = step
        elif before is not None and not isinstance(step, str):
            tasks[name] = before
        apply(state, assignments.update(view(tasks), [name]))
    full: dict[str, Any] = {}
    apply(full, AssignmentSet("n1").update(view(tasks), tasks))
    assert full.keys() == state.keys()
    assert all(without_status(full[name]) == without_status(state[name]) for name in full)


def is_valid_transition(before: api.Task | None, after: api.Task) -> bool:
    """Return whether the spec and node are unchanged and the state does not regress."""
    if before is None:
        return True
    moved = before.node_id != after.node_id
    return not moved and before.spec == after.spec and before.status.state <= after.status.state


def without_status(item: Any) -> Any:
    copy = type(item)()
    copy.CopyFrom(item)
    if isinstance(copy, api.Task):
        copy.ClearField("status")
    return copy
