"""Tests for converting assignment messages to changes."""

from swarmd import api
from tests.support.objects import builders
from workers.agent.session.assignments import changes, continues

Type = api.AssignmentsMessage.Type
Action = api.AssignmentChange.AssignmentAction


def message(kind: int, updates=(), removals=(), **fields: str) -> api.AssignmentsMessage:
    return api.AssignmentsMessage(
        type=kind,
        changes=[
            api.AssignmentChange(assignment=api.Assignment(**item), action=action)
            for action, items in ((Action.UPDATE, updates), (Action.REMOVE, removals))
            for item in items
        ],
        **fields,
    )


def test_complete_message_drops_unlisted_objects() -> None:
    kept, new = builders.task(), builders.task()
    secret = builders.secret()
    result = changes(
        message(Type.COMPLETE, [{"task": kept}, {"task": new}, {"secret": secret}]),
        tasks=[kept.id, "gone"],
        secrets=["old"],
        configs=["c"],
    )
    assert result.complete
    assert {kept.id: kept, new.id: new} == result.tasks.changed
    assert {"gone"} == result.tasks.dropped
    assert {secret.id: secret} == result.secrets.changed
    assert {"old"} == result.secrets.dropped
    assert {"c"} == result.configs.dropped


def test_incremental_message_keeps_unlisted_objects() -> None:
    new, removed, config = builders.task(), builders.task(), builders.config()
    result = changes(
        message(Type.INCREMENTAL, [{"task": new}], [{"task": removed}, {"config": config}]),
        tasks=[removed.id, "other"],
        secrets=["s"],
        configs=[config.id],
    )
    assert not result.complete
    assert {new.id: new} == result.tasks.changed
    assert {removed.id} == result.tasks.dropped
    assert not result.secrets
    assert {config.id} == result.configs.dropped


def test_last_update_wins() -> None:
    task = builders.task()
    later = builders.task(id=task.id, desired_state=api.TaskState.SHUTDOWN)
    result = changes(
        message(Type.INCREMENTAL, [{"task": task}, {"task": later}]),
        tasks=[],
        secrets=[],
        configs=[],
    )
    assert {task.id: later} == result.tasks.changed


def test_volume_removals_keep_the_full_assignment() -> None:
    assigned, removed = api.VolumeAssignment(id="v"), api.VolumeAssignment(id="w", volume_id="disk")
    result = changes(
        message(Type.COMPLETE, [{"volume": assigned}], [{"volume": removed}]),
        tasks=[],
        secrets=[],
        configs=[],
    ).volumes
    assert result.complete
    assert {"v": assigned} == result.changed
    assert {"w": removed} == result.removed


def test_gaps_in_the_stream_are_detected() -> None:
    assert continues("", message(Type.COMPLETE, results_in="1"))
    assert continues("1", message(Type.INCREMENTAL, applies_to="1", results_in="2"))
    assert not continues("2", message(Type.INCREMENTAL, applies_to="3", results_in="4"))
    assert continues("2", message(Type.COMPLETE, results_in="9"))
