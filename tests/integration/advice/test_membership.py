"""Follow the advice in the messages about joining and leaving a cluster."""

import re

import pytest

from tests.integration.advice.steps import (
    create,
    ctl,
    refusal,
    swarmd,
    wait_output,
    wait_replicas,
)
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait


@pytest.fixture
def other(node):
    with RealNode("--hostname=two", "--engine-addr=supervisor://") as other:
        # `swarmd join` reads its options from the environment.
        other.environment |= {
            "SWARMD_HOSTNAME": "two",
            "SWARMD_LISTEN_CONTROL_API": str(other.socket),
            "SWARMD_LISTEN_REMOTE_API": other.remote,
        }
        yield other
    for node_id in ctl(node, "node ls -q -f role=worker").split():
        ctl(node, f"node rm --force {node_id}")


def join_options(node):
    return f"--join-addr={node.remote} --join-token={ctl(node, 'cluster join-token -q worker')}"


def wait_hosts(node, *expected):
    listing = "node ls --format {{.Hostname}}:{{.Status}}"
    wait(lambda: sorted(ctl(node, listing).split()) == list(expected), f"the hosts {expected}")


def test_rotated_token(node, other):
    old = join_options(node)
    ctl(node, "cluster join-token --rotate worker")
    error = swarmd(other, f"join {old}", fails=True)
    instructions = follow(node, error, "swarmctl cluster join-token")
    follow(other, instructions, "swarmd start --join-addr --join-token")
    wait_hosts(node, "one:Ready", "two:Ready")


def test_host_that_has_its_own_cluster(node, other):
    other.start()
    swarmd(other, "stop")
    options = join_options(node)
    error = swarmd(other, f"start {options}", fails=True)
    follow(other, error, "swarmd join --force", *options.split())
    wait_hosts(node, "one:Ready", "two:Ready")


def test_only_manager_joins_another_cluster(node, other):
    other.start()
    options = join_options(node)
    error = swarmd(other, f"join {options}", fails=True)
    assert "all its services and secrets" in error
    follow(other, error, "swarmd join --force", *options.split())
    wait_hosts(node, "one:Ready", "two:Ready")


def test_worker_joins_again(node, other):
    options = join_options(node)
    follow(other, refusal(node, "join"), "swarmd join", *options.split())
    output = follow(other, swarmd(other, f"join {options}", fails=True), "swarmd leave")
    wait_hosts(node, "one:Ready", "two:Down")
    follow(node, output, "swarmctl node remove")
    swarmd(other, f"join {options}")
    wait_hosts(node, "one:Ready", "two:Ready")


def test_two_nodes_with_one_name(node, other):
    for command in (join := f"join {join_options(node)}", "leave", join):
        output = swarmd(other, command)
        if command == "leave":
            old_id = re.search(r"node (\w+) left", output)[1]
    wait_hosts(node, "one:Ready", "two:Down", "two:Ready")
    follow(node, refusal(node, "node pause two"), "swarmctl node rm", ID=old_id)
    ctl(node, "node pause two")


def test_pinned_replica_on_a_drained_node(node, other):
    swarmd(other, f"join {join_options(node)}")
    ctl(node, "node pause one")
    create(node, "pinned", "--pin")
    ctl(node, "node activate one")
    ctl(node, "node drain two")
    listing = wait_output(
        node, "service ps --no-trunc --format {{.Error}} pinned", "without its files"
    )
    follow(node, listing, "swarmctl service update --no-pin")
    wait_replicas(node, "pinned", "1/1")


def test_availability_flag_without_joining(node, other):
    warning = swarmd(other, "start --availability=drain")
    follow(other, warning, "swarmctl node drain", "two")
    assert ctl(other, "node ls --format {{.Availability}}") == "Drain\n"
    swarmd(other, "stop")
    other.options += ("--availability=pause",)
    other.run()
    follow(other, other.log, "swarmctl node pause", "two")
    assert ctl(other, "node ls --format {{.Availability}}") == "Pause\n"
