"""Import a Docker swarm from a stopped manager's files or a running manager's socket."""

import asyncio
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.security import data_key, key_file, unlock_key
from swarmd.security.certificates import NodeCertificates
from swarmd.state.state_dir import StateDir
from swarmd.store import ReadTx, SqliteBackend, Store
from tests.interop.docker_hosts import SWARM_PORT, DockerHost, docker_host
from tests.interop.importing import run_import
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.interop

READY = api.NodeStatus.State.READY
_FAST_OPTIONS = ("--detach", "--stop-grace-period=1s", "--restart-delay=1s")
_CONFIGS = 30  # enough changes to trigger a Raft snapshot


@dataclass(frozen=True)
class Swarm:
    """A Docker manager and worker, and their state when the manager was stopped."""

    manager: DockerHost
    worker: DockerHost
    worker_id: str
    token: str
    containers: set[str]
    worker_certificate: bytes
    live: dict[str, "subprocess.CompletedProcess[str]"]
    """The results of imports attempted while the manager was running."""
    unlocked_files: Path
    """A copy of the stopped manager's files from before autolock was enabled."""
    key: str

    @property
    def files(self) -> Path:
        """The files of the stopped, autolocked manager."""
        return self.manager.root / "data/swarm"


def container_states(engine: DockerHost) -> set[str]:
    """Return each container's ID, start time and PID, so that restarts are detected."""
    ids = engine.docker("ps", "-q", "--no-trunc", "--filter", "label=com.docker.swarm.task").split()
    template = "{{.Id}} {{.State.StartedAt}} {{.State.Pid}}"
    return set(engine.docker("inspect", "--format", template, *ids).splitlines())


def populate(manager: DockerHost, worker_id: str) -> None:
    manager.docker("swarm", "update", "--snapshot-interval=20")
    manager.docker("secret", "create", "colour", "-", stdin="blue")
    manager.docker("config", "create", "tint", "-", stdin="green")
    manager.docker("node", "update", "--label-add=zone=z1", worker_id)
    for name, block in (("front", "10.40.1.0/24"), ("back", "10.40.2.0/24")):
        # Docker allows networks to share a subnet if their IP ranges differ.
        shared = ("--subnet=10.40.0.0/16", f"--ip-range={block}")
        manager.docker("network", "create", "--driver=overlay", *shared, name)
    payloads, on_worker = ("--secret=colour", "--config=tint"), "--constraint=node.role==worker"
    for name, *options in (
        ("web", "--replicas=3", *payloads),
        ("box", "--mode=global"),
        ("mesh", "--publish=8080:80", "--network=back", on_worker),
        ("net", "--network=front", on_worker),
    ):
        create = ("service", "create", *_FAST_OPTIONS, f"--name={name}", *options)
        manager.docker(*create, "busybox", "sleep", "1000")
    for number in range(_CONFIGS):
        manager.docker("config", "create", f"c{number}", "-", stdin=f"v{number}")
    counts = {"web": 3, "box": 2, "mesh": 1, "net": 1}
    wait(
        lambda: counts == {service: manager.running(service) for service in counts},
        "all tasks",
        120,
    )


@pytest.fixture(scope="module")
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Swarm]:
    with lan() as net, docker_host(net) as manager, docker_host(net) as worker:
        manager.docker("swarm", "init", f"--advertise-addr={manager.host.address}")
        advertise = f"--advertise-addr={worker.host.address}"
        worker.docker(
            "swarm", "join", advertise, "--token", manager.token(), manager.manager_address
        )
        populate(manager, worker_id := worker.node_id)
        files, directory = manager.root / "data/swarm", tmp_path_factory.mktemp("import")
        live = import_while_running(manager, directory)
        manager.stop()
        unlocked_files = directory / "open"
        shutil.copytree(files, unlocked_files)
        manager.start()
        manager.docker("swarm", "update", "--autolock")
        key = manager.docker("swarm", "unlock-key", "-q").strip()
        wait(lambda: key_file.is_encrypted(StateDir(files).node_key), "the encrypted key")
        token, containers = manager.token(), container_states(worker)
        manager.stop()
        certificate = (worker.root / "data/swarm/certificates/swarm-node.crt").read_bytes()
        yield Swarm(
            manager, worker, worker_id, token, containers, certificate, live, unlocked_files, key
        )


def import_while_running(
    manager: DockerHost, directory: Path
) -> "dict[str, subprocess.CompletedProcess[str]]":
    socket, data = manager.root / "exec/swarm/control.sock", directory / "secrets"
    # A long-running manager has a renewed certificate.
    manager.docker("swarm", "ca", "--rotate", "--quiet")
    data.mkdir()
    (data / "colour").write_bytes(b"blue")
    into = [f"--into={directory / name}" for name in ("a", "live", "none")]
    return {
        "files": run_import("--state-dir", manager.root / "data/swarm", into[0]),
        # The new cluster has no worker yet for the services that require one.
        "socket": run_import("--from-socket", socket, "--secrets", data, "--yes", into[1]),
        "no secrets": run_import("--from-socket", socket, "--dry-run", into[2]),
    }


def read_store(state_dir: StateDir, read: Callable[[ReadTx], object]) -> object:
    """Open a stopped manager's store and apply `read` to it."""
    cipher = data_key.ensure_data_keys(state_dir.node_key).make_cipher(state_dir.node_key)

    async def open_and_read() -> object:
        async with Store(SqliteBackend(state_dir.store, cipher), SystemClock()) as store:
            return read(store.view())

    return asyncio.run(open_and_read())


def contents(tx: ReadTx) -> dict[str, object]:
    return {
        "secrets": {obj.spec.annotations.name: obj.spec.data for obj in tx.secrets.find()},
        "configs": {obj.spec.annotations.name: obj.spec.data for obj in tx.configs.find()},
        "services": sorted(obj.spec.annotations.name for obj in tx.services.find()),
        "networks": {"front", "ingress"} <= {n.spec.annotations.name for n in tx.networks.find()},
    }


EXPECTED_CONTENTS = {
    "secrets": {"colour": b"blue"},
    "configs": {"tint": b"green", **{f"c{n}": f"v{n}".encode() for n in range(_CONFIGS)}},
    "services": ["box", "mesh", "net", "web"],
    "networks": True,
}


def digests(directory: Path) -> dict[str, str]:
    files = (path for path in sorted(directory.rglob("*")) if path.is_file())
    return {str(path): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def test_files_of_running_manager_are_rejected(swarm: Swarm):
    refused = swarm.live["files"]
    assert 1 == refused.returncode
    assert "is in use: the manager is still running" in refused.stderr


def test_file_import_is_complete_and_leaves_source_unchanged(swarm: Swarm, tmp_path: Path):
    before, into = digests(swarm.unlocked_files), StateDir(tmp_path / "state")
    assert any(path.endswith(".snap") for path in before)
    result = run_import("--state-dir", swarm.unlocked_files, "--into", into.root)
    assert 0 == result.returncode, result.stderr
    assert before == digests(swarm.unlocked_files)
    assert EXPECTED_CONTENTS == read_store(into, contents)
    assert "2 nodes, 4 services" in result.stdout
    assert "network back: subnet 10.40.0.0/16 overlaps with network front" in result.stdout
    assert f"--advertise-remote-api {swarm.manager.manager_address}" in result.stdout


def test_dry_run_reports_without_writing(swarm: Swarm, tmp_path: Path):
    result = run_import(
        "--state-dir", swarm.unlocked_files, "--into", tmp_path / "state", "--dry-run"
    )
    assert 0 == result.returncode, result.stderr
    assert "2 nodes, 4 services" in result.stdout
    assert not (tmp_path / "state").exists()


def test_wrong_unlock_key_is_rejected(swarm: Swarm, tmp_path: Path):
    wrong = unlock_key.encode(b"x" * unlock_key.KEY_BYTES)
    result = run_import("--state-dir", swarm.files, "--into", tmp_path / "state", stdin=wrong)
    assert 1 == result.returncode
    assert "wrong unlock key" in result.stderr
    assert not (tmp_path / "state").exists()


def test_corrupt_wal_is_detected(swarm: Swarm, tmp_path: Path):
    source = tmp_path / "damaged"
    shutil.copytree(swarm.unlocked_files, source)
    (log,) = (source / "raft/wal-v3-encrypted").glob("*.wal")
    with log.open("r+b") as file:
        file.seek(3000)
        (byte,) = file.read(1)
        file.seek(3000)
        file.write(bytes([byte ^ 1]))
    result = run_import("--state-dir", source, "--into", tmp_path / "state")
    assert 78 == result.returncode
    assert f"{log}, at offset " in result.stderr
    assert 1 == len(result.stderr.splitlines())
    assert not (tmp_path / "state").exists()


def test_mismatched_data_key_is_rejected(swarm: Swarm, tmp_path: Path):
    source = tmp_path / "mixed"
    shutil.copytree(swarm.unlocked_files, source)
    path = StateDir(source).node_key
    key = key_file.read(path)
    headers = {name: text for name, text in key.headers.items() if name != "raft-dek"}
    key_file.write(path, key.pem, headers)
    data_key.ensure_data_keys(path)
    result = run_import("--state-dir", source, "--into", tmp_path / "state")
    assert 78 == result.returncode
    assert f"cannot be decrypted with the data key in {path}" in result.stderr


def test_non_empty_destination_is_rejected(swarm: Swarm, tmp_path: Path):
    (tmp_path / "file").touch()
    result = run_import("--state-dir", swarm.unlocked_files, "--into", tmp_path)
    assert 1 == result.returncode
    assert f"{tmp_path} is not empty" in result.stderr


def test_worker_directory_is_rejected(swarm: Swarm, tmp_path: Path):
    result = run_import(
        "--state-dir", swarm.worker.root / "data/swarm", "--into", tmp_path / "state"
    )
    assert 1 == result.returncode
    assert "raft" in result.stderr


def test_socket_import_creates_new_cluster_with_same_services(swarm: Swarm):
    result = swarm.live["socket"]
    assert 0 == result.returncode, result.stderr
    assert f"node {swarm.worker_id}" in result.stdout
    assert "--label-add zone=z1" in result.stdout
    into = StateDir(swarm.unlocked_files.parent / "live")
    assert EXPECTED_CONTENTS == read_store(into, contents)
    before = (swarm.unlocked_files / "certificates/swarm-root-ca.crt").read_bytes()
    assert before != NodeCertificates.load(into).root_pem


def test_node_starts_from_socket_import(swarm: Swarm, tmp_path: Path):
    into = tmp_path / "state"
    shutil.copytree(swarm.unlocked_files.parent / "live", into)
    with RealNode("--engine-addr=supervisor://", state_dir=into) as node:
        node.run()
        names = node.ctl("service", "ls", "--format", "{{.Name}}").stdout.split()
        assert EXPECTED_CONTENTS["services"] == sorted(names)


def test_socket_import_reports_missing_secret_files(swarm: Swarm):
    result = swarm.live["no secrets"]
    assert 0 == result.returncode, result.stderr
    assert "secret colour: cannot be exported" in result.stdout
    assert "service web: tasks will be rejected because secret colour is missing" in result.stdout


@pytest.fixture(scope="module")
def manager(swarm: Swarm) -> Iterator[NetNode]:
    """Provide a swarmd manager that replaces the autolocked Docker manager."""
    with NetNode(swarm.manager.host, "--engine-addr=supervisor://") as node:
        node.remote = f"0.0.0.0:{SWARM_PORT}"
        args = ("--state-dir", swarm.files, "--into", node.state_dir)
        result = run_import(*args, stdin=swarm.key)
        assert 0 == result.returncode, result.stderr
        node.spawn()
        wait(lambda: node.report.get("phase") == "locked", "locked")
        unlock = [sys.executable, "-m", "swarmd", "unlock", f"--state-dir={node.state_dir}"]
        subprocess.run(unlock, input=swarm.key, env=os.environ, text=True, check=True, timeout=60)
        node.wait_ready()
        yield node


def test_worker_reconnects_with_same_certificate_and_labels(swarm: Swarm, manager: NetNode):
    manager.wait_state(swarm.worker_id, READY, 60)
    files = swarm.worker.root / "data/swarm/certificates"
    assert swarm.worker_certificate == (files / "swarm-node.crt").read_bytes()
    assert {"zone": "z1"} == dict(manager.node(swarm.worker_id).spec.annotations.labels)


def test_worker_containers_are_not_restarted(swarm: Swarm, manager: NetNode):
    manager.wait_state(swarm.worker_id, READY, 60)
    web = find_service_id(manager, "web")
    wait(lambda: manager.task_counts(web) == {swarm.worker_id: 3}, "the manager's task moved", 60)
    assert swarm.containers <= container_states(swarm.worker)


def test_new_tasks_get_the_secret_and_the_config(swarm: Swarm, manager: NetNode):
    web = find_service_id(manager, "web")
    scaled = manager.ctl("service", "scale", "web=5", "--detach")
    assert 0 == scaled.returncode, scaled.stderr
    wait(lambda: manager.task_counts(web) == {swarm.worker_id: 5}, "five", 60)
    for container in swarm.worker.docker("ps", "-q", "--filter", "name=^web\\.").split():
        read = ("exec", container, "cat", "/run/secrets/colour", "/tint")
        assert "bluegreen" == swarm.worker.docker(*read)


def test_new_task_joins_imported_network(swarm: Swarm, manager: NetNode):
    """Existing allocations must be preserved, and no address may be assigned twice."""
    net = find_service_id(manager, "net")

    def running() -> list[api.Task]:
        running_ids = manager.running(net)
        return [task for task in manager.tasks(net) if task.id in running_ids]

    (old,) = running()
    scaled = manager.ctl("service", "scale", "net=2", "--detach")
    assert 0 == scaled.returncode, scaled.stderr
    wait(lambda: len(running()) == 2, "two", 60)
    (new,) = (task for task in running() if task.id != old.id)
    (before,), (after,) = old.networks, new.networks
    assert before.network.ipam == after.network.ipam
    assert before.network.driver_state == after.network.driver_state
    assert list(old.endpoint.virtual_ips) == list(new.endpoint.virtual_ips)
    assert 3 == len({*before.addresses, *after.addresses, old.endpoint.virtual_ips[0].addr})


def test_join_token_is_preserved(swarm: Swarm, manager: NetNode):
    assert swarm.token == manager.worker_token


def find_service_id(manager: NetNode, name: str) -> str:
    filters = api.ListServicesRequest.Filters(names=[name])
    response = manager.call("ListServices", api.ListServicesRequest(filters=filters))
    return str(response.services[0].id)
