"""Tests for node change messages, join instructions and ambiguous node names."""

import pytest

from swarmd import api
from swarmd.ctl.client.resolve import describe_ambiguity
from swarmd.ctl.commands.cluster import join_instructions
from swarmd.ctl.commands.node.messages import describe_change

Availability = api.NodeSpec.Availability
REPLICA = api.Task(slot=1)


def make_node(
    name: str = "n3", *, addr: str = "", leader: bool = False, **spec: object
) -> api.Node:
    node = api.Node(id=f"id-of-{name}", spec=api.NodeSpec(**spec))  # type: ignore[arg-type]
    node.description.hostname = name
    node.status.state = api.NodeStatus.State.READY
    if addr:
        node.manager_status.addr, node.manager_status.leader = addr, leader
    return node


@pytest.mark.parametrize(
    ("availability", "tasks", "expected"),
    [
        (Availability.DRAIN, 2, "n3 is drained: 2 tasks will move to other nodes"),
        (Availability.DRAIN, 1, "n3 is drained: 1 task will move to other nodes"),
        (
            Availability.PAUSE,
            1,
            "n3 is paused: 1 task will keep running, but no new tasks will be scheduled",
        ),
        (Availability.ACTIVE, 0, "n3 is active: it accepts tasks again"),
    ],
)
def test_availability_change_is_described(
    availability: Availability.ValueType, tasks: int, expected: str
):
    changed = make_node(availability=availability)
    assert expected == describe_change(changed, "availability", [REPLICA] * tasks, alone=False)


@pytest.mark.parametrize(
    "fields",
    [
        {"slot": 0},
        {"service_annotations": {"labels": {"swarmd.pin": "true"}}},
        {"service_annotations": {"labels": {"swarmd.data-directory": "true"}}},
        {"spec": {"placement": {"constraints": ["node.hostname==n3"]}}},
        {"spec": {"restart": {"condition": "NONE"}}},
    ],
)
def test_drain_counts_tasks_that_cannot_move(fields):
    drained = make_node(availability=Availability.DRAIN)
    stranded = api.Task(**{"slot": 1} | fields)
    assert [
        "n3 is drained: 1 task will move to other nodes; 1 task cannot move and will stop",
        "n3 is drained: 1 task cannot move and will stop",
    ] == [
        describe_change(drained, "availability", tasks, alone=False)
        for tasks in ([REPLICA, stranded], [stranded])
    ]


def test_draining_last_node_suggests_activate():
    message = describe_change(
        make_node(availability=Availability.DRAIN), "availability", [REPLICA], alone=True
    )
    assert message.endswith("To undo this, run swarmctl node activate n3")


def test_draining_empty_node_suggests_activate():
    message = describe_change(
        make_node(availability=Availability.DRAIN), "availability", [], alone=False
    )
    assert "swarmctl node activate n3" in message


def test_join_instructions_use_leader_address():
    nodes = [
        make_node("a", addr="10.0.0.2:4242"),
        make_node("b", addr="10.0.0.1:4242", leader=True),
    ]
    lines = join_instructions("worker", "SWMTKN-1-x", nodes).splitlines()
    assert "    swarmd start --join-addr 10.0.0.1:4242 --join-token SWMTKN-1-x" in lines
    assert "    docker swarm join --token SWMTKN-1-x 10.0.0.1:4242" in lines
    assert "docker" not in join_instructions("manager", "SWMTKN-1-x", nodes)


def test_join_instructions_warn_about_loopback_address():
    assert "only reachable from this host" in join_instructions(
        "worker", "t", [make_node(addr="127.0.0.1:4242")]
    )


def test_ambiguous_name_suggests_node_that_is_up():
    old, new = make_node("n2"), make_node("n2")
    old.id, new.id = "oldoldoldoldold", "newnewnewnewnew"
    old.status.state = api.NodeStatus.State.DOWN
    message = describe_ambiguity("node", "n2", [old, new])
    assert "n2 (oldoldoldoldold, down), n2 (newnewnewnewnew)" in message
    assert "Only newnewnewnew is up" in message
