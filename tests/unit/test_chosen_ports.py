"""Where host processes are led to whose ports their node chose."""

from pathlib import Path

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundTask
from swarmd.state.dynamic_ports import ChosenPorts
from workers.names.picture import Picture

WEB = ("10.1.0.1", 80)


def test_an_address_is_the_last_tasks_that_had_it_until_that_is_gone(tmp_path: Path) -> None:
    ports = ChosenPorts(tmp_path / "ports")
    assert {} == ports.all
    ports.note("a", {WEB: 20001, ("10.1.0.1", 81): 20001})
    ports.note("b", {WEB: 20002})
    assert {WEB: 20002, ("10.1.0.1", 81): 20001} == ChosenPorts(tmp_path / "ports").all
    ports.forget("b")
    ports.forget("a")
    ports.forget("a")
    assert {} == ports.all


def test_a_task_is_led_to_before_managers_tell_of_it_and_after() -> None:
    noted = {WEB: 20001}
    assert noted == Picture(FollowResponse(), "here").chosen_ports(noted)
    told = FoundTask(id="b", node_id="here", addresses={"front": "10.1.0.1"})
    assert {} == Picture(FollowResponse(tasks=[told]), "here").chosen_ports(noted), "it is another"
    told.chosen_ports[80] = 20003
    assert {WEB: 20003} == Picture(FollowResponse(tasks=[told]), "here").chosen_ports(noted)
