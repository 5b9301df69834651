"""What is said of nodes, and to hosts that are to become some."""

import pytest

from swarmd import api
from swarmd.ctl.client.resolve import describe_ambiguity
from swarmd.ctl.commands.cluster import join_instructions
from swarmd.ctl.commands.node.messages import describe_change

Availability = api.NodeSpec.Availability


def node(name: str = "n3", *, addr: str = "", leader: bool = False, **spec: object) -> api.Node:
    one = api.Node(id=f"id-of-{name}", spec=api.NodeSpec(**spec))  # type: ignore[arg-type]
    one.description.hostname = name
    one.status.state = api.NodeStatus.State.READY
    if addr:
        one.manager_status.addr, one.manager_status.leader = addr, leader
    return one


@pytest.mark.parametrize(
    ("availability", "tasks", "alone", "expected"),
    [
        (Availability.DRAIN, 2, False, "n3 is drained: 2 tasks there move to other nodes"),
        (Availability.DRAIN, 1, False, "n3 is drained: 1 task there moves to other nodes"),
        (Availability.PAUSE, 1, False, "n3 is paused: 1 task there goes on, new ones go elsewhere"),
        (Availability.ACTIVE, 0, False, "n3 is active: it takes tasks again"),
    ],
)
def test_a_changed_node_says_what_follows(
    availability: Availability.ValueType, tasks: int, alone: bool, expected: str
):
    changed = node(availability=availability)
    assert expected == describe_change(changed, "availability", tasks, alone=alone)


def test_who_drains_the_only_node_is_told_the_way_back():
    said = describe_change(node(availability=Availability.DRAIN), "availability", 2, alone=True)
    assert said.endswith("To go on here: swarmctl node activate n3")


def test_a_node_without_tasks_is_told_the_way_back_too():
    said = describe_change(node(availability=Availability.DRAIN), "availability", 0, alone=False)
    assert "swarmctl node activate n3" in said


def test_a_new_host_gets_the_whole_line():
    nodes = [node("a", addr="10.0.0.2:4242"), node("b", addr="10.0.0.1:4242", leader=True)]
    lines = join_instructions("worker", "SWMTKN-1-x", nodes).splitlines()
    assert "    swarmd start --join-addr 10.0.0.1:4242 --join-token SWMTKN-1-x" in lines
    assert "    docker swarm join --token SWMTKN-1-x 10.0.0.1:4242" in lines
    assert "docker" not in join_instructions("manager", "SWMTKN-1-x", nodes)


def test_an_address_that_others_cannot_reach_is_told():
    assert "from this host alone" in join_instructions("worker", "t", [node(addr="127.0.0.1:4242")])


def test_of_two_nodes_with_one_name_the_living_one_is_named():
    old, new = node("n2"), node("n2")
    old.id, new.id = "oldoldoldoldold", "newnewnewnewnew"
    old.status.state = api.NodeStatus.State.DOWN
    said = describe_ambiguity("node", "n2", [old, new])
    assert "n2 (oldoldoldoldold, down), n2 (newnewnewnewnew)" in said
    assert "The one that is up is newnewnewnew" in said
