"""Where host processes are led to whose ports their node chose."""

from pathlib import Path

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundTask
from swarmd.state.dynamic_ports import DynamicPorts
from workers.names.snapshots import Snapshot

WEB = ("10.1.0.1", 80)


def test_an_address_is_the_last_tasks_that_had_it_until_that_is_gone(tmp_path: Path) -> None:
    ports = DynamicPorts(tmp_path / "ports")
    assert {} == ports.all
    ports.record("a", {WEB: 20001, ("10.1.0.1", 81): 20001})
    ports.record("b", {WEB: 20002})
    assert {WEB: 20002, ("10.1.0.1", 81): 20001} == DynamicPorts(tmp_path / "ports").all
    ports.remove("b")
    ports.remove("a")
    ports.remove("a")
    assert {} == ports.all


def test_a_task_is_led_to_before_managers_tell_of_it_and_after() -> None:
    noted = {WEB: 20001}
    assert noted == Snapshot(FollowResponse(), "here").dynamic_ports(noted)
    told = FoundTask(id="b", node_id="here", addresses={"front": "10.1.0.1"})
    assert {} == Snapshot(FollowResponse(tasks=[told]), "here").dynamic_ports(noted), (
        "it is another"
    )
    told.chosen_ports[80] = 20003
    assert {WEB: 20003} == Snapshot(FollowResponse(tasks=[told]), "here").dynamic_ports(noted)
