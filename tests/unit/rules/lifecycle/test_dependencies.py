"""Dependency labels, conditions and ordering."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.lifecycle.dependencies import Condition
from tests.support.objects import builders
from tests.support.objects.impaired_tasks import impaired_tasks

State = api.TaskState


def test_label_round_trip():
    text = "db=healthy, migrate=completed cache"
    conditions = dependencies.read(builders.service(labels={"swarmd.depends-on": text}).spec)
    assert {"db": "healthy", "migrate": "completed", "cache": "started"} == conditions
    assert "cache=started,db=healthy,migrate=completed" == dependencies.to_label(conditions)


@pytest.mark.parametrize(("completed", "is_met"), [(2, False), (3, True)])
def test_job_completes_with_all_tasks_of_the_current_iteration(completed: int, *, is_met: bool):
    job = builders.service()
    job.spec.replicated_job.total_completions = 3
    job.job_status.job_iteration.index = 2
    before, now = (
        [
            builders.task(job, slot=n, state=State.COMPLETE, job_iteration={"index": run})
            for n in range(count)
        ]
        for run, count in ((1, 3), (2, completed))
    )
    assert is_met == dependencies.is_met(Condition.COMPLETED, job, [*before, *now])


def test_task_of_an_old_spec_does_not_count_as_completed():
    service = builders.service(replicas=1)
    task = builders.task(service, slot=1, state=State.COMPLETE)
    assert dependencies.is_met(Condition.COMPLETED, service, [task])
    service.spec.task.force_update += 1
    assert not dependencies.is_met(Condition.COMPLETED, service, [task])


@given(st.dictionaries(st.sampled_from("abcdef"), st.sets(st.sampled_from("abcdef"), max_size=3)))
def test_graph_has_a_topological_order_or_a_cycle(graph: dict[str, set[str]]):
    path = dependencies.cycle(graph)
    if path:
        assert path[0] == path[-1]
        assert all(dependency in graph[name] for name, dependency in itertools.pairwise(path))
    else:
        order = dependencies.in_order(graph)
        assert set(graph) == set(order)
        assert all(
            order.index(dependency) < order.index(name)
            for name in graph
            for dependency in graph[name] & set(graph)
        )


def test_withdrawn_task_has_started_but_is_not_healthy():
    db = builders.service("db")
    _, (unhealthy, *_) = impaired_tasks(db)
    assert dependencies.is_met(Condition.STARTED, db, [unhealthy])
    assert not dependencies.is_met(Condition.HEALTHY, db, [unhealthy])
