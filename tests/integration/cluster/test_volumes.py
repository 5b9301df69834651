"""Cluster volumes with a real node, CSI plugin and host process."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.ctl.commands import volume as volume_commands
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.csi_plugin import CsiPlugin

pytestmark = [
    pytest.mark.timeout(180),
    pytest.mark.skipif(os.getuid() != 0, reason="mounting volumes requires root"),
]


@pytest.fixture(scope="module")
def plugin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CsiPlugin]:
    with CsiPlugin(tmp_path_factory.mktemp("csi")) as csi_plugin:
        yield csi_plugin


@pytest.fixture(scope="module")
def node(plugin: CsiPlugin) -> Iterator[RealNode]:
    with RealNode(plugin.option) as real_node:
        real_node.run()
        yield real_node


Availability = api.VolumeSpec.VolumeAvailability


def columns(line: str) -> list[str]:
    return [cell.strip() for cell in line.split("  ") if cell.strip()]


def output_lines(result: "subprocess.CompletedProcess[str]") -> list[str]:
    assert 0 == result.returncode, result.stderr
    return result.stdout.splitlines()


@pytest.fixture
def name(tmp_path: Path) -> str:
    """Provide a unique volume name."""
    return tmp_path.name


def find(node: RealNode, name: str) -> api.Volume:
    filters = {"names": [name]}
    (volume,) = node.call("ListVolumes", api.ListVolumesRequest(filters=filters)).volumes
    return volume


def create(node: RealNode, name: str, **fields: Any) -> api.Volume:
    spec = {"driver": {"name": "dirs"}, "access_mode": {"mount": {}}, **fields}
    request = api.CreateVolumeRequest(spec=api.VolumeSpec(annotations={"name": name}, **spec))
    return node.call("CreateVolume", request).volume


def set_availability(node: RealNode, name: str, availability: int) -> None:
    volume_id = find(node, name).id
    node.update_spec("volume", volume_id, lambda spec: setattr(spec, "availability", availability))


def create_service(node: RealNode, source: str, target: Path, script: str, **fields: Any) -> str:
    """Create a service that runs the script with the volume mounted at `target`."""
    mount = {"type": api.Mount.Type.CLUSTER, "source": source, "target": str(target)}
    command = ("sh", "-c", f"{script}; exec sleep 1000")
    mounts = [{**mount, "readonly": fields.pop("readonly", False)}]
    return node.create_service(*command, mounts=mounts, **fields)


def test_volume_lifecycle(plugin: CsiPlugin, node: RealNode, name: str, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("1234")
    output_lines(node.ctl("secret", "create", name, str(tmp_path / "password")))
    create_args = (
        "volume",
        "create",
        "--driver",
        "dirs",
        "--type",
        "mount",
        "--required-bytes",
        "10M",
    )
    assert [name] == output_lines(node.ctl(*create_args, "--secret", f"pass={name}", name))
    wait(lambda: plugin.attached_nodes(name) is not None, "its creation")
    assert "  dirs : as here" in output_lines(node.ctl("node", "inspect", "self"))
    details = "\n".join(output_lines(node.ctl("volume", "inspect", name)))
    assert "10.0 MiB" in details
    target = tmp_path / "there"
    mount = f"type=cluster,source={name},target={target}"
    run = ("host", "sh", "-c", f"echo here > {target}/file; exec sleep 1000")
    output_lines(node.ctl("service", "create", "-d", "--name", "web", "--mount", mount, *run))
    wait(plugin.file(name, "file").exists, "the file")
    table = output_lines(node.ctl("volume", "ls", "--filter", f"name={name}"))
    assert [name, "dirs", "active", "in use (1 node)"] == columns(table[1])
    assert [] == list(target.iterdir())  # mounted only in the task's namespace
    assert "volume is still in use" in node.ctl("volume", "rm", name).stderr
    output_lines(node.ctl("service", "rm", "web"))
    wait(lambda: [] == plugin.attached_nodes(name), "the volume to detach")
    assert [] == list((node.state_dir / "csi/dirs/published").iterdir())
    assert [] == list((node.state_dir / "csi/volumes").iterdir())
    wait(lambda: not find(node, name).publish_status, "its status")
    assert [name] == output_lines(node.ctl("volume", "rm", name))
    wait(lambda: plugin.attached_nodes(name) is None, "its deletion")
    wait(lambda: name not in output_lines(node.ctl("volume", "ls", "-q")), "removal from the store")


def test_read_only_mount_rejects_writes(node: RealNode, name: str, tmp_path: Path) -> None:
    create(node, name)
    target = tmp_path / "ro"
    script = f"touch {target}/x 2>{tmp_path}/new; mv {tmp_path}/new {tmp_path}/stderr"
    service = create_service(node, name, target, script, readonly=True)
    wait((tmp_path / "stderr").exists, "the error output")
    assert "Read-only file system" in (tmp_path / "stderr").read_text()
    node.remove_service(service)


def test_group_assigns_one_volume_per_task_and_reports_shortage(
    plugin: CsiPlugin, node: RealNode, name: str, tmp_path: Path
) -> None:
    create(node, f"{name}-1", group=name), create(node, f"{name}-2", group=name)
    target = tmp_path / "g"
    service = create_service(node, f"group:{name}", target, f"touch {target}/file", replicas=3)
    wait(
        lambda: all(plugin.file(f"{name}-{x}", "file").exists() for x in (1, 2)),
        "a task on each node",
    )
    expected = (
        "no suitable node (cannot fulfill requested CSI volume mounts on 1 node"
        f" (none of the 2 volumes in group:{name} is usable: one is in use by another task"
        " and cannot be shared))"
    )
    wait(lambda: expected in [task.status.err for task in node.tasks(service)], "the reason")
    create(node, f"{name}-3", group=name)
    wait(plugin.file(f"{name}-3", "file").exists, "the third")
    node.remove_service(service)


def test_update_succeeds_if_the_version_changes_after_the_read(node, name, monkeypatch) -> None:
    resolve = volume_commands.resolve

    async def resolve_and_rewrite(*args):
        volume = await resolve(*args)
        node.update_spec("volume", volume.id, lambda _: None)
        return volume

    create(node, name)
    with monkeypatch.context() as patch:
        patch.setattr(volume_commands, "resolve", resolve_and_rewrite)
        result = node.ctl("volume", "update", "--availability=pause", name)
    assert 0 == result.returncode, result.stderr
    assert Availability.PAUSE == find(node, name).spec.availability


def test_drain_stops_tasks_but_pause_does_not(
    plugin: CsiPlugin, node: RealNode, name: str, tmp_path: Path
) -> None:
    create(node, name)
    service = create_service(node, name, tmp_path / "m", f"touch {tmp_path}/m/file")
    before = node.wait_running(service, 1)
    set_availability(node, name, Availability.PAUSE)
    create(node, f"{name}-2")
    wait(lambda: plugin.attached_nodes(f"{name}-2") is not None, "a later volume")
    assert before == node.running(service)
    set_availability(node, name, Availability.DRAIN)
    wait(lambda: [] == plugin.attached_nodes(name), "the volume to detach")
    rejected = "attached to volume which is being drained"
    assert rejected in [task.status.err for task in node.tasks(service)]
    set_availability(node, name, Availability.ACTIVE)
    node.wait_running(service, 1)
    node.remove_service(service)


def test_json_output_uses_docker_field_names(node: RealNode, name: str) -> None:
    create(node, name, AccessibilityRequirements={"requisite": [{"segments": {"zone": "a"}}]})
    (volume,) = json.loads(node.ctl("volume", "inspect", "--format", "json", name).stdout)
    assert (name, "dirs", "global") == (volume["Name"], volume["Driver"], volume["Scope"])
    spec = volume["ClusterVolume"]["Spec"]
    assert {"Scope": "single", "Sharing": "none"}.items() <= spec["AccessMode"].items()
    assert [{"Segments": {"zone": "a"}}] == spec["AccessibilityRequirements"]["Requisite"]
