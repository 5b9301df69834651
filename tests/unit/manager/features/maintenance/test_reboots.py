"""Placement while `swarmctl node roll --reboot` has marked a node."""

import pytest

from swarmd.api import nodes
from swarmd.api.protos.maintenance_pb2 import PlanRequest, TaskChange
from swarmd.rules.lifecycle.moves import State
from tests.unit.manager.control_plane import service
from tests.unit.manager.features.maintenance.cluster import START_FIRST, STOP_FIRST, web


async def mark(plane):
    label = {nodes.REBOOTING: "active"}
    await plane.change(plane.node("a"), lambda node: node.spec.annotations.labels.update(label))
    await plane.set_availability("a", "PAUSE")


async def predict(plane):
    response = await plane.api.Plan(PlanRequest(drained_node_ids=["a"], keeps_data=True), None)
    return {TaskChange.Action.Name(change.action) for change in response.changes}


async def reboot(plane):
    await plane.set_availability("a", "ACTIVE")
    await plane.shut_down("a")
    await plane.wait(400)
    await plane.connect("a")
    await plane.wait(1)


async def try_to_move(plane, order, lacking):
    """Ask a replica to leave node a, while these other nodes lack its program."""
    bot = web(order)
    bot.spec.task.restart.max_attempts = 1
    bot = await plane.deploy(bot)
    await plane.connect("b", "c")
    plane.missing = {(name, "/srv/v1") for name in lacking}
    await mark(plane)
    (old,) = plane.running(bot)
    await plane.replace(old)
    await plane.wait(10)
    return bot, old


@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
@pytest.mark.parametrize(("lacking", "target"), ["bc", "cb"])
async def test_move_finds_the_node_with_the_program(plane, order, lacking, target):
    bot, _ = await try_to_move(plane, order, lacking)
    assert plane.serving(bot) == [target]


@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
async def test_replica_that_all_nodes_reject_is_down_only_for_the_reboot(plane, order):
    bot, old = await try_to_move(plane, order, "bc")
    assert plane.outcome(old).state is State.FAILED
    assert await predict(plane) == {"UNAVAILABLE"}
    await reboot(plane)
    assert plane.serving(bot) == ["a"]


@pytest.mark.parametrize("labels", [{}, {"swarmd.pin": "true"}, {"swarmd.state-directory": "db"}])
async def test_programs_that_share_localhost_stay(plane, labels):
    db = await plane.deploy(service(labels=labels))
    client = await plane.deploy(web(labels={"swarmd.depends-on": "db=healthy"}))
    await plane.connect("b", "c")
    assert await predict(plane) == {"UNAVAILABLE"}
    await mark(plane)
    await reboot(plane)
    assert plane.serving(client) + plane.serving(db) == ["a", "a"]
