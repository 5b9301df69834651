"""Scheduling of tasks that mount cluster volumes."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from tests.unit.manager.scheduler.cluster import counts, node, node_set, tasks
from workers.manager.scheduler.node_set import NodeSet
from workers.manager.scheduler.placement import Placement, place, place_on_node

SINGLE, MULTI = api.VolumeAccessMode.Scope.SINGLE_NODE, api.VolumeAccessMode.Scope.MULTI_NODE
Sharing = api.VolumeAccessMode.Sharing
Availability = api.VolumeSpec.VolumeAvailability
UNAVAILABLE = "cannot fulfill requested CSI volume mounts on "


def volume(
    name: str = "data", scope: int = SINGLE, sharing: int = Sharing.NONE, **spec: Any
) -> api.Volume:
    """Return a created volume whose ID is its name."""
    mode = {"scope": scope, "sharing": sharing, "mount": {}}
    fields = {"driver": {"name": "d"}, "access_mode": mode, **spec}
    result = api.Volume(id=name, spec=api.VolumeSpec(annotations={"name": name}, **fields))
    result.volume_info.volume_id = f"disk-{name}"
    return result


def csi_node(name: str, zone: str = "", max_volumes: int = 0, **fields: Any) -> api.Node:
    """Return a node that has the CSI plugin."""
    result = node(name, **fields)
    info = result.description.csi_info.add(
        plugin_name="d", node_id=name, max_volumes_per_node=max_volumes
    )
    if zone:
        info.accessible_topology.segments["zone"] = zone
    return result


def build_cluster(*objects: api.Node | api.Volume) -> NodeSet:
    nodes = node_set(*(obj for obj in objects if isinstance(obj, api.Node)))
    for obj in objects:
        if isinstance(obj, api.Volume):
            nodes.volumes.put(obj)
    return nodes


def tasks_mounting(
    count: int, *sources: str, readonly: bool = False, service_id: str = "web"
) -> list[api.Task]:
    """Return tasks that mount the sources at /0, /1 and so on."""
    group = tasks(count, service_id=service_id)
    for task in group:
        for number, source in enumerate(sources):
            task.spec.container.mounts.add(
                type=api.Mount.Type.CLUSTER,
                source=source,
                target=f"/{number}",
                readonly=readonly,
            )
    return group


def assigned_volumes(result: Placement) -> list[list[str]]:
    return [[attachment.id for attachment in assignment.volumes] for assignment in result.assigned]


def test_task_gets_volume_on_node_with_plugin() -> None:
    nodes = build_cluster(node("n1"), csi_node("n2"), volume())
    result = place(nodes, tasks_mounting(1, "data"), now=0)
    assert {"n2": 1} == counts(result)
    (assignment,) = result.assigned
    assert [api.VolumeAttachment(id="data", source="data", target="/0")] == list(assignment.volumes)


def volume_with(**changes: Any) -> api.Volume:
    result = volume()
    result.MergeFrom(api.Volume(**changes))
    return result


NOT_CREATED = volume()
NOT_CREATED.ClearField("volume_info")


@pytest.mark.parametrize(
    ("volumes", "source", "reason"),
    [
        ([], "data", "volume data not found"),
        ([volume("Data")], "data", "volume data not found"),
        ([], "group:g", "volume group:g not found"),
        ([NOT_CREATED], "data", "volume data has not been created yet"),
        ([volume_with(pending_delete=True)], "data", "volume data is being removed"),
        ([volume(availability="PAUSE")], "data", "volume data has availability pause"),
        ([volume(availability="DRAIN")], "data", "volume data has availability drain"),
        ([volume(sharing=Sharing.READ_ONLY)], "data", "volume data can only be mounted read-only"),
        ([volume(driver={"name": "other"})], "data", ""),
    ],
)
def test_unavailable_volume_reports_reason(
    volumes: list[api.Volume], source: str, reason: str
) -> None:
    result = place(
        build_cluster(csi_node("n1"), csi_node("n2"), *volumes), tasks_mounting(1, source), now=0
    )
    assert UNAVAILABLE + "2 nodes" + (f" ({reason})" if reason else "") == result.reason


@pytest.mark.parametrize(
    ("scope", "sharing", "readonly", "expected", "reason"),
    [
        (SINGLE, Sharing.NONE, False, {"n1": 1}, "is in use by another task and cannot be shared"),
        (MULTI, Sharing.NONE, False, {"n1": 1}, "is in use by another task and cannot be shared"),
        (SINGLE, Sharing.ALL, False, {"n1": 4}, ""),
        (SINGLE, Sharing.ONE_WRITER, False, {"n1": 1}, "already has a writer"),
        (SINGLE, Sharing.ONE_WRITER, True, {"n1": 4}, ""),
        (SINGLE, Sharing.READ_ONLY, True, {"n1": 4}, ""),
        (MULTI, Sharing.ALL, False, {"n1": 2, "n2": 2}, ""),
        (MULTI, Sharing.ONE_WRITER, False, {"n1": 1}, "already has a writer"),
        (MULTI, Sharing.READ_ONLY, True, {"n1": 2, "n2": 2}, ""),
    ],
)
def test_scope_and_sharing_limit_tasks(
    scope: int, sharing: int, readonly: bool, expected: dict[str, int], reason: str
) -> None:
    nodes = build_cluster(csi_node("n1"), csi_node("n2"), volume(scope=scope, sharing=sharing))
    result = place(nodes, tasks_mounting(4, "data", readonly=readonly), now=0)
    assert expected == counts(result)
    assert reason in result.reason


def test_readers_can_share_with_one_writer() -> None:
    nodes = build_cluster(csi_node("n1"), volume(sharing=Sharing.ONE_WRITER))
    assert {"n1": 1} == counts(place(nodes, tasks_mounting(1, "data"), now=0))
    readers = tasks_mounting(2, "data", readonly=True, service_id="reader")
    assert {"n1": 2} == counts(place(nodes, readers, now=0))


def test_least_used_volume_of_group_is_chosen() -> None:
    shared = [volume(name, sharing=Sharing.ALL, group="g") for name in ("a", "b", "c")]
    result = place(build_cluster(csi_node("n1"), *shared), tasks_mounting(6, "group:g"), now=0)
    volume_ids = [volume_id for (volume_id,) in assigned_volumes(result)]
    assert sorted("abc" * 2) == sorted(volume_ids)


def test_volume_published_on_node_wins_tie() -> None:
    far, near = volume("a", group="g"), volume("b", group="g")
    near.publish_status.add(node_id="n1")
    result = place(build_cluster(csi_node("n1"), far, near), tasks_mounting(1, "group:g"), now=0)
    assert [["b"]] == assigned_volumes(result)


def test_two_mounts_of_one_group_are_two_volumes() -> None:
    pair = [volume(name, group="g") for name in ("a", "b")]
    nodes = build_cluster(csi_node("n1"), *pair)
    assert [["a", "b"]] == assigned_volumes(
        place(nodes, tasks_mounting(1, "group:g", "group:g"), now=0)
    )
    alone = build_cluster(csi_node("n1"), pair[0])
    assert not place(alone, tasks_mounting(1, "group:g", "group:g"), now=0).assigned


def test_topology_restricts_nodes() -> None:
    zoned = volume()
    zoned.volume_info.accessible_topology.add(segments={"zone": "b"})
    nodes = build_cluster(csi_node("n1", zone="a"), csi_node("n2", zone="b"), zoned)
    assert {"n2": 1} == counts(place(nodes, tasks_mounting(1, "data"), now=0))
    wrong_zone = build_cluster(csi_node("n1", zone="a"), zoned)
    assert not place(wrong_zone, tasks_mounting(1, "data"), now=0).assigned
    unknown = build_cluster(csi_node("n1"), zoned)
    assert {"n1": 1} == counts(place(unknown, tasks_mounting(1, "data"), now=0))


def test_max_volumes_per_node_is_enforced() -> None:
    volumes = [volume(name, sharing=Sharing.ALL, group="g") for name in ("a", "b", "c")]
    nodes = build_cluster(csi_node("n1", max_volumes=2), *volumes)
    assert {"n1": 2} == counts(place(nodes, tasks_mounting(2, "group:g"), now=0))
    third = tasks_mounting(1, "c", service_id="other")
    assert not place(nodes, third, now=0).assigned
    again = tasks_mounting(1, "a", service_id="again")  # already on the node
    assert {"n1": 1} == counts(place(nodes, again, now=0))


def test_removed_task_releases_volume() -> None:
    nodes = build_cluster(csi_node("n1"), volume())
    first, second = tasks_mounting(2, "data")
    placed = place(nodes, [first], now=0)
    assert not place(nodes, [second], now=0).assigned
    assert nodes.remove_task(first.id, placed.assigned[0].node.id)
    assert {"n1": 1} == counts(place(nodes, [second], now=0))


def test_task_on_removed_node_keeps_volume() -> None:
    nodes = build_cluster(csi_node("n1"), volume())
    lost = tasks_mounting(1, "data")[0]
    lost.node_id = "gone"
    lost.volumes.add(id="data", source="data", target="/0")
    nodes.add_task(lost)
    waiting = tasks_mounting(1, "data", service_id="next")
    assert not place(nodes, waiting, now=0).assigned
    assert nodes.remove_task(lost.id, "gone")
    assert {"n1": 1} == counts(place(nodes, waiting, now=0))


def test_preassigned_task_gets_volume() -> None:
    nodes = build_cluster(csi_node("n1"), node("n2"), volume())
    task = tasks_mounting(1, "data")[0]
    task.node_id = "n2"
    assert UNAVAILABLE + "1 node" == place_on_node(nodes, task).reason
    task.node_id = "n1"
    assert [["data"]] == assigned_volumes(place_on_node(nodes, task))


def test_dropped_volume_is_unavailable_until_recreated() -> None:
    nodes = build_cluster(csi_node("n1"), volume())
    nodes.volumes.drop(volume())
    assert not place(nodes, tasks_mounting(1, "data"), now=0).assigned
    nodes.volumes.put(volume())
    assert place(nodes, tasks_mounting(1, "data"), now=0).assigned


@given(
    st.lists(st.tuples(st.sampled_from("ab"), st.booleans(), st.booleans()), max_size=12),
    st.sampled_from(sorted(api.VolumeAccessMode.Scope.values())),
    st.sampled_from(sorted(Sharing.values())),
)
def test_no_volume_is_ever_used_beyond_its_scope_and_sharing(
    steps: list[tuple[str, bool, bool]], scope: int, sharing: int
) -> None:
    nodes = build_cluster(
        csi_node("n1"), csi_node("n2"), *(volume(x, scope, sharing) for x in "ab")
    )
    live: dict[str, tuple[str, str, bool]] = {}  # task: volume, node, readonly
    for number, (name, readonly, ends) in enumerate(steps):
        (task,) = tasks_mounting(1, name, readonly=readonly, service_id=f"s{number}")
        for assignment in place(nodes, [task], now=0).assigned:
            live[task.id] = (assignment.volumes[0].id, assignment.node.id, readonly)
        for volume_id in ("a", "b"):
            uses = [(node_id, ro) for used_id, node_id, ro in live.values() if used_id == volume_id]
            assert scope == MULTI or len({node_id for node_id, _ in uses}) <= 1
            assert sharing != Sharing.NONE or len(uses) <= 1
            assert sharing != Sharing.READ_ONLY or all(ro for _, ro in uses)
            assert sharing != Sharing.ONE_WRITER or sum(not ro for _, ro in uses) <= 1
        if ends and live:
            ended = next(iter(live))
            nodes.remove_task(ended, live.pop(ended)[1])
