"""What a service waits for, as its label has it, and when that is so far."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import dependencies
from swarmd.api.dependencies import Condition
from tests.support import builders

State = api.TaskState


def test_a_label_says_for_whom():
    text = "db=healthy, migrate=completed cache"
    found = dependencies.read(builders.service(labels={"swarmd.depends-on": text}).spec)
    assert {"db": "healthy", "migrate": "completed", "cache": "started"} == found
    assert "cache=started,db=healthy,migrate=completed" == dependencies.to_label(found)


@pytest.mark.parametrize(("done", "is_met"), [(2, False), (3, True)])
def test_a_job_has_completed_with_its_last_task_of_this_run(done: int, *, is_met: bool):
    job = builders.service()
    job.spec.replicated_job.total_completions = 3
    job.job_status.job_iteration.index = 2
    before, now = (
        [
            builders.task(job, slot=n, state=State.COMPLETE, job_iteration={"index": run})
            for n in range(count)
        ]
        for run, count in ((1, 3), (2, done))
    )
    assert is_met == dependencies.is_met(Condition.COMPLETED, job, [*before, *now])


def test_what_ended_before_an_update_has_not_completed():
    once = builders.service(replicas=1)
    task = builders.task(once, slot=1, state=State.COMPLETE)
    assert dependencies.is_met(Condition.COMPLETED, once, [task])
    once.spec.task.force_update += 1
    assert not dependencies.is_met(Condition.COMPLETED, once, [task])


@given(st.dictionaries(st.sampled_from("abcdef"), st.sets(st.sampled_from("abcdef"), max_size=3)))
def test_there_is_an_order_or_a_circle(graph: dict[str, set[str]]):
    path = dependencies.cycle(graph)
    if path:
        assert path[0] == path[-1]
        assert all(later in graph[one] for one, later in itertools.pairwise(path))
    else:
        order = dependencies.in_order(graph)
        assert set(graph) == set(order)
        assert all(
            order.index(other) < order.index(one)
            for one in graph
            for other in graph[one] & set(graph)
        )
