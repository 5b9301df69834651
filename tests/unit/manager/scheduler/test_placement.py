"""Placement of task groups, and the reasons reported for tasks that do not fit."""

import weakref
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.rules.scheduling.resources import discrete, named
from tests.unit.manager.scheduler.cluster import counts, node, node_set, reserving, tasks
from workers.manager.scheduler.node_info import FAILURE_WINDOW_SECONDS, MAX_FAILURES, group_key
from workers.manager.scheduler.placement import place, place_on_node

GIB = 1 << 30
DOWN = api.NodeStatus.State.DOWN
DRAIN = api.NodeSpec.Availability.DRAIN


def nodes_in_zones(*zones: str) -> Any:
    return node_set(*(node(f"n{i}", labels={"zone": zone}) for i, zone in enumerate(zones)))


def placement(**fields: Any) -> dict[str, api.Placement]:
    return {"placement": api.Placement(**fields)}


def spread_over(*labels: str) -> dict[str, api.Placement]:
    spreads = [api.SpreadOver(spread_descriptor=label) for label in labels]
    preferences = [api.PlacementPreference(spread=spread) for spread in spreads]
    return placement(preferences=preferences)


def test_tasks_are_spread_evenly() -> None:
    nodes = node_set(node("n1"), node("n2"), node("n3"))
    result = place(nodes, tasks(7), now=0)
    assert [2, 2, 3] == sorted(counts(result).values())
    assert not result.unassigned


def test_nodes_with_fewer_tasks_of_the_service_come_first() -> None:
    nodes = node_set(node("n1"), node("n2"))
    place(node_set(), tasks(1), now=0)
    nodes.add_task(assigned(tasks(1)[0], "n1"))
    assert {"n2": 1} == counts(place(nodes, tasks(2)[1:], now=0))


def test_total_task_count_breaks_ties() -> None:
    nodes = node_set(node("n1"), node("n2"))
    nodes.add_task(assigned(tasks(1, service_id="other")[0], "n1"))
    assert {"n2": 1} == counts(place(nodes, tasks(1), now=0))


def test_stopping_task_keeps_its_resources() -> None:
    nodes = node_set(node("n1", cpus=1), node("n2", cpus=1))
    spec = reserving(nano_cpus=10**9)
    stopping = assigned(tasks(1, **spec)[0], "n1")
    stopping.desired_state = api.TaskState.SHUTDOWN
    nodes.add_task(stopping)
    assert {"n2": 1} == counts(place(nodes, tasks(3, **spec)[1:], now=0))


def test_resources_are_exact() -> None:
    nodes = node_set(node("n1", cpus=2), node("n2", memory_bytes=3 * GIB))
    result = place(nodes, tasks(9, **reserving(nano_cpus=10**9, memory_bytes=GIB)), now=0)
    assert {"n1": 2, "n2": 3} == counts(result)
    assert "insufficient resources on 2 nodes" == result.reason
    assert 4 == len(result.unassigned)


def test_named_resources_are_exclusive() -> None:
    nodes = node_set(with_generic("n1", named("gpu", "a"), named("gpu", "b")))
    result = place(nodes, tasks(3, **reserving(generic=[discrete("gpu", 1)])), now=0)
    assert [[named("gpu", "a")], [named("gpu", "b")]] == [list(a.generic) for a in result.assigned]
    assert 1 == len(result.unassigned)
    assert nodes.remove_task(result.assigned[0].task.id, "n1")
    again = place(nodes, result.unassigned, now=0)
    assert [named("gpu", "a")] == list(again.assigned[0].generic)


def test_node_update_accounts_for_existing_tasks() -> None:
    nodes = node_set(node("n1", cpus=4))
    place(nodes, tasks(2, **reserving(nano_cpus=10**9)), now=0)
    nodes.put(node("n1", cpus=3))
    result = place(nodes, tasks(9, service_id="next", **reserving(nano_cpus=10**9)), now=0)
    assert {"n1": 1} == counts(result)


@pytest.mark.parametrize(
    ("candidate", "spec", "reason"),
    [
        (node("n1", state=DOWN), {}, "1 node not available for new tasks"),
        (node("n1", availability=DRAIN), {}, "1 node not available for new tasks"),
        (node("n1"), reserving(nano_cpus=10**12), "insufficient resources on 1 node"),
        (node("n1"), reserving(generic=[discrete("gpu", 1)]), "insufficient resources on 1 node"),
        (
            node("n1"),
            placement(constraints=["node.labels.zone==a"]),
            "scheduling constraints not satisfied on 1 node",
        ),
        (
            node("n1"),
            placement(platforms=[api.Platform(os="windows")]),
            "unsupported platform on 1 node",
        ),
        (node("n1"), {"image": "host"}, "no engine for host tasks on 1 node"),
        (node("n1", engines=["supervisor"]), {}, "no engine for containers on 1 node"),
        (
            node("n1", engines=["docker"]),
            {"log_driver": api.Driver(name="gelf")},
            "",
        ),
    ],
)
def test_reason_names_the_filter(candidate: api.Node, spec: dict[str, Any], reason: str) -> None:
    assert reason == place(node_set(candidate), tasks(1, **spec), now=0).reason


def test_reasons_are_sorted_by_frequency() -> None:
    ready = node("n1", labels={"zone": "a"}, cpus=1)
    nodes = node_set(ready, node("n2", state=DOWN), node("n3"), node("n4"))
    spec = {**reserving(nano_cpus=2 * 10**9), **placement(constraints=["node.labels.zone==a"])}
    expected = (
        "scheduling constraints not satisfied on 2 nodes; "
        "1 node not available for new tasks; insufficient resources on 1 node"
    )
    assert expected == place(nodes, tasks(1, **spec), now=0).reason


def test_reason_is_empty_without_nodes() -> None:
    assert "" == place(node_set(), tasks(1), now=0).reason


@pytest.mark.parametrize(
    ("engines", "image", "fits"),
    [
        (["supervisor"], "host", True),
        (["supervisor", "docker"], "host", True),
        (["supervisor", "docker"], "nginx", True),
        (["docker"], "host", False),
        (["supervisor"], "nginx", False),
        ([], "nginx", True),
        ([], "host", False),
    ],
)
def test_image_decides_which_engine_a_node_needs(engines, image: str, fits: bool) -> None:
    result = place(node_set(node("n1", engines=engines)), tasks(1, image=image), now=0)
    assert fits == bool(result.assigned)


@pytest.mark.parametrize(
    ("os", "architecture", "fits"),
    [
        ("linux", "amd64", True),
        ("", "x86_64", True),
        ("linux", "", True),
        ("", "", True),
        ("linux", "arm64", False),
        ("windows", "amd64", False),
    ],
)
def test_platforms_match_by_either_name_of_an_architecture(
    os: str, architecture: str, fits: bool
) -> None:
    platform = api.Platform(os=os, architecture=architecture)
    result = place(node_set(node("n1")), tasks(1, **placement(platforms=[platform])), now=0)
    assert fits == bool(result.assigned)


def test_max_replicas_applies_per_node() -> None:
    nodes = node_set(node("n1"), node("n2"))
    result = place(nodes, tasks(5, **placement(max_replicas=2)), now=0)
    assert {"n1": 2, "n2": 2} == counts(result)
    assert "max replicas per node limit exceed" == result.reason


def test_host_port_is_exclusive_until_released() -> None:
    nodes = node_set(node("n1"), node("n2"))
    group = tasks(3)
    for task in group:
        task.endpoint.ports.add(publish_mode=api.PortConfig.PublishMode.HOST, published_port=80)
    result = place(nodes, group, now=0)
    assert {"n1": 1, "n2": 1} == counts(result)
    assert "host-mode port already in use on 2 nodes" == result.reason
    nodes.remove_task(result.assigned[1].task.id, "n2")
    assert {"n2": 1} == counts(place(nodes, result.unassigned, now=0))


def test_volume_plugin_is_required() -> None:
    mount = api.Mount(type=api.Mount.Type.VOLUME, source="v", target="/v")
    mount.volume_options.driver_config.name = "flocker"
    spec = api.ContainerSpec(image="nginx", mounts=[mount])
    group = tasks(2)
    for task in group:
        task.spec.container.CopyFrom(spec)
    with_plugin, without_plugin = node("has"), node("lacks")
    with_plugin.description.engine.plugins.add(type="Volume", name="flocker:latest")
    without_plugin.description.engine.plugins.add(type="Volume", name="local")
    assert {"has": 2} == counts(place(node_set(with_plugin, without_plugin), group, now=0))
    assert "missing plugin on 1 node" == place(node_set(without_plugin), group, now=0).reason


def test_log_driver_is_required_unless_node_lists_none() -> None:
    old, new = node("old"), node("new")
    old.description.engine.plugins.add(type="Volume", name="local")
    new.description.engine.plugins.add(type="Log", name="json-file")
    spec = {"log_driver": api.Driver(name="gelf")}
    assert {"old": 2} == counts(place(node_set(old, new), tasks(2, **spec), now=0))


def test_preference_splits_tasks_over_values_not_over_nodes() -> None:
    nodes = nodes_in_zones("a", "a", "a", "b")
    assert {"n0": 1, "n1": 1, "n2": 1, "n3": 3} == counts(
        place(nodes, tasks(6, **spread_over("node.labels.zone")), now=0)
    )


def test_nodes_without_the_label_are_a_branch() -> None:
    nodes = node_set(node("n0", labels={"zone": "a"}), node("n1"), node("n2"))
    result = counts(place(nodes, tasks(4, **spread_over("node.labels.zone")), now=0))
    assert {"n0": 2, "n1": 1, "n2": 1} == result


def test_preferences_nest() -> None:
    nodes = node_set(
        node("a1", labels={"zone": "a", "rack": "1"}),
        node("a2", labels={"zone": "a", "rack": "2"}),
        node("a2b", labels={"zone": "a", "rack": "2"}),
        node("b1", labels={"zone": "b", "rack": "1"}),
    )
    spec = spread_over("node.labels.zone", "node.labels.rack")
    result = counts(place(nodes, tasks(8, **spec), now=0))
    assert {"a1": 2, "a2": 1, "a2b": 1, "b1": 4} == result


def test_full_branch_overflows_to_others() -> None:
    nodes = node_set(
        node("a", cpus=1, labels={"zone": "a"}), node("b", cpus=9, labels={"zone": "b"})
    )
    spec = {**spread_over("node.labels.zone"), **reserving(nano_cpus=10**9)}
    assert {"a": 1, "b": 5} == counts(place(nodes, tasks(6, **spec), now=0))


def test_preference_for_anything_but_a_label_has_no_effect() -> None:
    nodes = nodes_in_zones("a", "a", "a", "b")
    result = counts(place(nodes, tasks(4, **spread_over("node.hostname")), now=0))
    assert {"n0": 1, "n1": 1, "n2": 1, "n3": 1} == result


def test_node_with_five_failures_is_chosen_last() -> None:
    nodes = node_set(node("n1"), node("n2", cpus=1))
    candidate = nodes.get("n1")
    group = tasks(3, **reserving(nano_cpus=10**9))
    for _ in range(MAX_FAILURES):
        candidate.record_failure(group_key(group[0]), now=10)
    assert {"n2": 1} == counts(place(nodes, group[:1], now=11))
    assert {"n1": 1} == counts(place(nodes, group[1:2], now=11))
    assert 0 == candidate.recent_failures(group_key(group[0]), now=10 + FAILURE_WINDOW_SECONDS)


def test_few_or_unrelated_failures_are_ignored() -> None:
    nodes = node_set(node("n1"), node("n2"))
    nodes.add_task(assigned(tasks(1)[0], "n2"))
    group = tasks(2)[1:]
    for _ in range(MAX_FAILURES - 1):
        nodes.get("n1").record_failure(group_key(group[0]), now=0)
    for _ in range(MAX_FAILURES):
        nodes.get("n1").record_failure(group_key(tasks(1, service_id="other")[0]), now=0)
    assert {"n1": 1} == counts(place(nodes, group, now=1))


def test_global_task_is_placed_only_on_its_node() -> None:
    nodes = node_set(node("n1"), node("n2", cpus=1))
    task = assigned(tasks(1, **reserving(nano_cpus=2 * 10**9))[0], "n2")
    assert "insufficient resources on 1 node" == place_on_node(nodes, task).reason
    nodes.put(node("n2", cpus=2))
    assert {"n2": 1} == counts(place_on_node(nodes, task))


def test_global_task_of_removed_node_has_no_reason() -> None:
    result = place_on_node(node_set(), assigned(tasks(1)[0], "gone"))
    assert ("", 1) == (result.reason, len(result.unassigned))


@given(
    free=st.lists(st.integers(0, 6), min_size=1, max_size=6),
    groups=st.lists(st.tuples(st.integers(1, 9), st.integers(1, 3)), max_size=5),
    removals=st.lists(st.integers(0, 50), max_size=10),
)
def test_nodes_are_never_overcommitted(free, groups, removals) -> None:
    nodes = node_set(*(node(f"n{i}", cpus=cpus) for i, cpus in enumerate(free)))
    reservations = []
    for number, (count, cpus) in enumerate(groups):
        spec = reserving(nano_cpus=cpus * 10**9)
        result = place(nodes, tasks(count, service_id=f"s{number}", **spec), now=0)
        reservations += [(item.task.id, item.node.id, cpus) for item in result.assigned]
        assert count == len(result.assigned) + len(result.unassigned)
        for index in removals[:number]:
            if reservations:
                task_id, node_id, _ = reservations.pop(index % len(reservations))
                assert nodes.remove_task(task_id, node_id)
        for i, total_cpus in enumerate(free):
            used = sum(c for _, node_id, c in reservations if node_id == f"n{i}")
            assert total_cpus >= used
            assert (total_cpus - used) * 10**9 == nodes.get(f"n{i}").free_cpus
    for task_id, node_id, _ in reservations:
        nodes.remove_task(task_id, node_id)
    assert [cpus * 10**9 for cpus in free] == [info.free_cpus for info in nodes]
    assert all(not info.by_service and not info.tasks and not info.desired_tasks for info in nodes)


@given(old=st.lists(st.integers(0, 4), min_size=1, max_size=6), count=st.integers(1, 20))
def test_chosen_nodes_stay_within_one_task_of_minimum(old, count: int) -> None:
    nodes = node_set(*(node(f"n{i}") for i in range(len(old))))
    before = iter(tasks(100))
    for i, existing in enumerate(old):
        for _ in range(existing):
            nodes.add_task(assigned(next(before), f"n{i}"))
    group = list(before)[:count]
    result = counts(place(nodes, group, now=0))
    assert count == sum(result.values())
    totals = {info.id: info.by_service.get("web", 0) for info in nodes}
    assert all(totals[name] <= min(totals.values()) + 1 for name in result)


def assigned(task: api.Task, node_id: str) -> api.Task:
    moved = api.Task()
    moved.CopyFrom(task)
    moved.node_id = node_id
    moved.status.state = api.TaskState.RUNNING
    return moved


def with_generic(name: str, *resources: api.GenericResource) -> api.Node:
    result = node(name)
    result.description.resources.generic.extend(resources)
    return result


def test_demand_is_shared_by_a_group_and_freed_with_its_last_task() -> None:
    nodes, group = node_set(node("a")), tasks(2)
    place(nodes, group, 0.0)
    demand = weakref.ref(nodes.demand(group[0]))
    nodes.remove_task(group[0].id, "a")
    assert demand() is nodes.demand(group[1])
    nodes.remove_task(group[1].id, "a")
    assert demand() is None
