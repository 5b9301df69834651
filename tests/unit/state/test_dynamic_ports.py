"""The record of dynamic ports assigned to host processes."""

from pathlib import Path

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundTask
from swarmd.state.dynamic_ports import DynamicPorts
from workers.names.snapshots import Snapshot

WEB = ("10.1.0.1", 80)


def test_latest_task_owns_an_address_until_removed(tmp_path: Path) -> None:
    ports = DynamicPorts(tmp_path / "ports")
    assert {} == ports.all
    ports.record("a", {WEB: 20001, ("10.1.0.1", 81): 20001})
    ports.record("b", {WEB: 20002})
    assert {WEB: 20002, ("10.1.0.1", 81): 20001} == DynamicPorts(tmp_path / "ports").all
    ports.remove("b")
    ports.remove("a")
    ports.remove("a")
    assert {} == ports.all


def test_recorded_port_applies_unless_discovery_overrides_it() -> None:
    recorded = {WEB: 20001}
    assert recorded == Snapshot(FollowResponse(), "here", recorded).dynamic_ports()
    task = FoundTask(id="b", node_id="here", addresses={"front": "10.1.0.1"})
    assert {} == Snapshot(FollowResponse(tasks=[task]), "here", recorded).dynamic_ports(), (
        "the address now belongs to another task"
    )
    task.chosen_ports[80] = 20003
    assert {WEB: 20003} == Snapshot(FollowResponse(tasks=[task]), "here", recorded).dynamic_ports()
