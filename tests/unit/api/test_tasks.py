"""Task state predicates, timestamps and names."""

from swarmd import api
from swarmd.api import tasks, times
from tests.support.objects import builders

State = api.TaskState


def test_states_after_running_are_terminal():
    terminal = [s for s in State.values() if tasks.is_terminal(builders.task(state=s))]
    assert [State.COMPLETE, State.SHUTDOWN, State.FAILED, State.REJECTED, State.REMOVE] == terminal[
        :5
    ]
    assert State.ORPHANED == terminal[5]


def test_desired_state_complete_is_only_wanted_for_jobs():
    task = builders.task(desired_state=State.COMPLETE)
    assert not tasks.is_wanted(task)
    assert tasks.is_wanted_job(task)


def test_task_uses_resources_from_assigned_to_running():
    assert not tasks.is_assigned(builders.task(state=State.PENDING))
    assert tasks.is_assigned(builders.task(state=State.ASSIGNED))
    assert tasks.is_assigned(builders.task(state=State.RUNNING))
    assert not tasks.is_assigned(builders.task(state=State.COMPLETE))


def test_task_is_removable_only_when_not_on_a_node():
    def removable(state):
        return tasks.is_removable(builders.task(state=state, desired_state=State.REMOVE))

    assert removable(State.PENDING)
    assert not removable(State.ASSIGNED)
    assert not removable(State.RUNNING)
    assert removable(State.SHUTDOWN)
    assert not tasks.is_removable(builders.task(state=State.FAILED))


def test_unassigned_task_that_is_shut_down_never_runs():
    unwanted = builders.task(state=State.PENDING, desired_state=State.SHUTDOWN)
    assert tasks.never_runs(unwanted)
    assert not tasks.never_runs(builders.task(state=State.PENDING))
    assert not tasks.never_runs(builders.task(state=State.PENDING, desired_state=State.COMPLETE))


def test_manager_timestamp_takes_precedence():
    status = api.TaskStatus(timestamp=times.timestamp(100))
    assert 100 == tasks.since(api.Task(status=status))
    status.applied_at.CopyFrom(times.timestamp(90))
    assert 90 == tasks.since(api.Task(status=status))


def test_task_name():
    web = builders.service("web")
    assert "web.3.t1" == tasks.name(builders.task(web, slot=3, id="t1"))
    assert "web.n1.t1" == tasks.name(builders.task(web, slot=0, node_id="n1", id="t1"))
    assert "given" == tasks.name(builders.task(web, annotations={"name": "given"}))


def test_unknown_state_is_shown_as_a_number():
    assert "RUNNING" == tasks.state_name(State.RUNNING)
    assert "33" == tasks.state_name(33)


def test_lost_engine_requires_the_agents_failure_message():
    task = builders.task(state=State.FAILED)
    assert not tasks.lost_engine(task)
    for engine in ("supervisord", "Docker Engine"):
        task.status.err = tasks.engine_lost_message(task.id, engine)
        assert tasks.lost_engine(task)
    task.status.state = State.COMPLETE
    assert not tasks.lost_engine(task)
