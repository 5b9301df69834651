"""The node that a replica prefers, and the nodes that it skips."""

import pytest

from swarmd import api
from swarmd.rules.scheduling import node_problems
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from tests.unit.manager.scheduler.cluster import node
from workers.manager.common.placement import affinity
from workers.manager.common.placement.dirty import is_dirty

State = api.TaskState
PREVIOUS, SKIPPED = "swarmd.previous-node", "swarmd.skipped-nodes"


def task(service=None, state=State.REJECTED, labels=None, **fields):
    result = builders.task(service, state=state, **{"node_id": "a"} | fields)
    result.annotations.labels.update(labels or {})
    result.status.err = "dir: /srv is missing"
    return result


async def can_skip(rejected, *objects):
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, node("a", engines=["supervisor"]), *objects)
        return affinity.can_skip_node(store.view(), rejected)


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (node("b", engines=["supervisor"]), True),
        (node("b"), False),
        (node("b", engines=["supervisor"], availability="PAUSE"), False),
        (node("x", engines=["supervisor"]), False),
    ],
    ids=["eligible", "runs Docker", "paused", "violates a constraint"],
)
async def test_node_is_skipped_only_if_another_one_can_run_the_task(other, expected):
    web = builders.service()
    web.spec.task.placement.constraints.append("node.id!=x")
    assert expected == await can_skip(task(web), web, other)


@pytest.mark.parametrize(
    ("fields", "labels", "expected"),
    [
        ({}, {SKIPPED: ",".join(map(str, range(15)))}, True),
        ({}, {SKIPPED: ",".join(map(str, range(16)))}, False),
        ({}, {SKIPPED: "a"}, False),
        ({}, {SKIPPED: "b"}, False),
        ({}, {"swarmd.aftermath": "true"}, False),
        ({"replicas": None}, {}, False),
        ({"labels": {"swarmd.pin": "true"}}, {}, True),
        ({"labels": {"swarmd.pin": "true"}}, {PREVIOUS: "a"}, False),
    ],
)
async def test_limits_of_skipping(fields, labels, expected):
    web, other = builders.service(**fields), node("b", engines=["supervisor"])
    assert expected == await can_skip(task(web, labels=labels), web, other)


@pytest.mark.parametrize(
    ("state", "labels", "expected"),
    [
        (State.FAILED, {PREVIOUS: "b"}, "a"),
        (State.PREPARING, {PREVIOUS: "b"}, "b"),
        (State.PREPARING, {}, "a"),
        (State.REJECTED, {PREVIOUS: "b"}, "b"),
        (State.REJECTED, {}, None),
    ],
)
def test_replacement_prefers_the_node_on_which_the_replica_last_ran(state, labels, expected):
    affinity.inherit(new := builders.task(), task(state=state, labels=labels))
    assert expected == new.annotations.labels.get(PREVIOUS)


@pytest.mark.parametrize(
    ("directory", "labels", "expected"),
    [
        ("", {"swarmd.skipped": "true"}, "a,c"),
        ("/new", {"swarmd.skipped": "true"}, None),
        ("", {}, None),
    ],
)
def test_skipped_nodes_accumulate_until_the_spec_changes(directory, labels, expected):
    new = builders.task()
    new.spec.container.dir = directory
    affinity.inherit(new, task(labels={SKIPPED: "c"} | labels))
    assert expected == new.annotations.labels.get(SKIPPED)


@pytest.mark.parametrize(
    ("degraded", "skipped", "expected"), [("a", "", ""), ("ab", "", "a"), ("a", "b", "a")]
)
async def test_replica_leaves_a_degraded_node_only_for_a_usable_healthy_one(
    degraded, skipped, expected
):
    members = [node(name, engines=["supervisor"]) for name in "ab"]
    for member in members[: len(degraded)]:
        node_problems.describe(member.description, {node_problems.ProblemKind.STORAGE: "full"})
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, *members)
        new = task(labels={PREVIOUS: "a", SKIPPED: skipped})
        assert expected == affinity.resolve(store.view(), new).node_id


def outdated(service, **fields):
    return builders.task(service, spec_version={"index": 0}, **fields)


@pytest.mark.parametrize(
    ("state", "desired", "expected"),
    [
        (State.PREPARING, State.RUNNING, True),
        (State.READY, State.READY, False),
        (State.RUNNING, State.RUNNING, False),
        (State.RUNNING, State.SHUTDOWN, True),
        (State.FAILED, State.RUNNING, True),
    ],
)
def test_new_credentials_replace_only_tasks_that_may_still_pull(state, desired, expected):
    web = builders.service()
    web.spec.task.container.pull_options.registry_auth = "old"
    old = outdated(web, state=state, desired_state=desired)
    web.spec.task.container.pull_options.registry_auth = "new"
    assert expected == is_dirty(web, old, None)


@pytest.mark.parametrize(
    ("before", "after"), [(None, {}), ({}, None), ({"max_replicas": 1}, {"max_replicas": 2})]
)
def test_placement_change_replaces_only_tasks_without_a_node(before, after):
    container = builders.container()
    web = builders.service(task_spec=api.TaskSpec(container=container, placement=after))
    old = outdated(web, spec=api.TaskSpec(container=container, placement=before))
    assert (False, True) == (is_dirty(web, old, node("a")), is_dirty(web, old, None))


def test_changed_ports_replace_a_task_whose_placement_is_unchanged():
    web = builders.service()
    web.spec.task.placement.max_replicas = 1
    old, without_endpoint = outdated(web, endpoint={"spec": {}}), outdated(web)
    assert is_dirty(web, old, node("a"))
    web.spec.endpoint.ports.add(target_port=80)
    assert (True, False) == (is_dirty(web, old, node("a")), is_dirty(web, without_endpoint, None))


@pytest.mark.parametrize(
    ("error", "has_volume", "expected"),
    [
        ("bind source path does not exist: /srv/a.conf", False, True),
        ("bind source path does not exist: /srv/a.conf", True, True),
        ("image: localhost/app:1: connection refused", False, True),
        ("no space left on device", True, False),
        ("invalid spec", False, False),
    ],
)
async def test_container_skips_a_node_without_its_file_or_image(error, has_volume, expected):
    web = builders.service(container_spec=builders.container(image="app"))
    web.spec.task.container.mounts.extend([api.Mount(type="VOLUME", source="v")] * has_volume)
    rejected = task(web)
    rejected.status.err = error
    assert expected == await can_skip(rejected, web, node("b", engines=["docker"]))
