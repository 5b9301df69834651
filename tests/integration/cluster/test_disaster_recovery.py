"""Back up a cluster and restore it on another manager without restarting tasks."""

import re
import shutil
import stat
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.errors import ExitStatus
from swarmd.security.key_file import is_encrypted
from tests.support.nodes.cluster import RealNode, wait

PASSPHRASE = "correct horse battery staple\n"
READY = api.NodeStatus.State.READY
ON_WORKERS = {"placement": api.Placement(constraints=["node.role==worker"])}


@pytest.fixture
def passphrase(tmp_path: Path) -> Path:
    path = tmp_path / "passphrase"
    path.write_text(PASSPHRASE)
    return path


@pytest.fixture(scope="module")
def shared_manager() -> Iterator[RealNode]:
    """Provide a manager that tests can back up."""
    with RealNode() as node:
        node.run()
        yield node


def worker_token(manager: RealNode) -> str:
    (cluster,) = manager.call("ListClusters", api.ListClustersRequest()).clusters
    return str(cluster.root_ca.join_tokens.worker)


def nodes(manager: RealNode) -> dict[str, api.Node]:
    return {node.id: node for node in manager.call("ListNodes", api.ListNodesRequest()).nodes}


def service_ids(manager: RealNode) -> set[str]:
    return {
        service.id for service in manager.call("ListServices", api.ListServicesRequest()).services
    }


class Load(threading.Thread):
    """Creates services with no replicas and records their IDs in `created`."""

    def __init__(self, manager: RealNode) -> None:
        super().__init__()
        self.created: list[str] = []
        self._manager = manager
        self._stopping = threading.Event()

    def run(self) -> None:
        while not self._stopping.wait(0.02):
            self.created.append(self._manager.create_service("sleep", "1", replicas=0))

    def stop(self) -> None:
        self._stopping.set()
        self.join()


@pytest.mark.timeout(240)
def test_restore_on_new_manager_keeps_worker_tasks(tmp_path: Path, passphrase: Path) -> None:
    file = tmp_path / "backup"
    with RealNode() as manager, RealNode() as worker, RealNode() as other:
        manager.run()
        worker.environment |= {
            "SWARMD_JOIN_ADDR": manager.remote,
            "SWARMD_JOIN_TOKEN": worker_token(manager),
        }
        worker.run()
        spec = api.SecretSpec(annotations=api.Annotations(name="key"), data=b"hidden")
        secret = manager.call("CreateSecret", api.CreateSecretRequest(spec=spec)).secret
        service = manager.create_service("sleep", "1000", replicas=3, task=ON_WORKERS)
        pids = manager.wait_running(service, 3)
        load = Load(manager)
        load.start()
        wait(lambda: len(load.created) > 5, "some load")
        before = set(load.created)
        result = manager.ctl("backup", "--passphrase-file", str(passphrase), str(file))
        load.stop()
        assert 0 == result.returncode, result.stderr
        old_manager_id = manager.report["node_id"]
        manager.kill_all()
        shutil.rmtree(manager.state_dir)

        other.remote = manager.remote
        result = other.swarmd("restore", "--passphrase-file", str(passphrase), str(file))
        assert 0 == result.returncode, result.stderr
        assert f"workers look for a manager at {manager.remote}" in result.stdout
        other.run()
        worker_id = worker.report["node_id"]
        wait(lambda: nodes(other)[worker_id].status.state == READY, "the worker to reconnect")
        assert {worker_id, other.report["node_id"]} == nodes(other).keys()
        assert pids == other.wait_running(service, 3)
        assert set(pids.values()) <= worker.task_processes().keys()
        assert before | {service} <= service_ids(other)
        reference = api.SecretReference(
            secret_id=secret.id, secret_name="key", file=api.FileTarget(name="key")
        )
        command = ("sh", "-c", 'cat "$CREDENTIALS_DIRECTORY/key"; sleep 1000')
        reader = other.create_service(*command, task=ON_WORKERS, secrets=[reference])
        (task,) = other.wait_running(reader, 1)
        log = worker.state_dir / "tasks" / task / "stdout.log"
        wait(lambda: log.exists() and log.read_text() == "hidden", "the secret")
        assert old_manager_id not in nodes(other)
        checked = other.swarmd("store check")
        assert 0 == checked.returncode, checked.stdout + checked.stderr


@pytest.mark.timeout(180)
def test_autolocked_cluster_is_restored_in_place_and_stays_locked(
    tmp_path: Path, passphrase: Path
) -> None:
    file = tmp_path / "backup"
    with RealNode("--autolock") as node:
        process = node.run()
        key = node.ctl("cluster", "unlock-key").stdout
        service = node.create_service("sleep", "1000")
        node.wait_running(service, 1)
        assert 0 == node.ctl("backup", "--passphrase-file", str(passphrase), str(file)).returncode
        restore = ("restore", "--force", "--passphrase-file", str(passphrase), str(file))
        result = node.swarmd(*restore)
        assert (ExitStatus.FAILED, True) == (
            result.returncode,
            "are still running" in result.stderr,
        )
        process.terminate()
        process.wait(30)
        assert 0 == node.swarmd("stop", "--tasks").returncode
        result = node.swarmd(*restore)
        assert 0 == result.returncode, result.stderr
        node.run()
        assert key == node.ctl("cluster", "unlock-key").stdout
        wait(lambda: is_encrypted(node.state_dir / "certificates/swarm-node.key"), "encryption")
        node.wait_running(service, 1)


def test_backup_without_passphrase_prints_generated_key(
    shared_manager: RealNode, tmp_path: Path
) -> None:
    file = tmp_path / "backup"
    result = shared_manager.ctl("backup", str(file))
    assert (0, "") == (result.returncode, result.stdout)
    (key,) = re.findall(r"SWMBKP-1-\S+", result.stderr)
    assert stat.S_IFREG | 0o600 == file.stat().st_mode
    assert [file] == list(tmp_path.iterdir())
    (tmp_path / "key").write_text(key)
    restore = ("restore", "--dry-run", "--passphrase-file", str(tmp_path / "key"), str(file))
    with RealNode() as other:
        result = other.swarmd(*restore)
        assert 0 == result.returncode, result.stderr
        assert not other.state_dir.exists()


def test_backup_and_restore_through_pipes(
    shared_manager: RealNode, tmp_path: Path, passphrase: Path
) -> None:
    args = [sys.executable, "-m", "swarmd.ctl", "backup", "--passphrase", "-"]
    backup = subprocess.run(
        args,
        input=PASSPHRASE.encode(),
        env=shared_manager.environment,
        capture_output=True,
        timeout=90,
        check=False,
    )
    assert 0 == backup.returncode, backup.stderr
    assert backup.stdout.startswith(b"swarmd backup\n")
    with RealNode() as other:
        args = other.argv("restore", "--dry-run", "--passphrase-file", str(passphrase), "-")
        result = subprocess.run(
            args, input=backup.stdout, capture_output=True, timeout=90, check=False
        )
        assert 0 == result.returncode, result.stderr
        assert b"network 4, node 1" in result.stdout


def test_overwriting_backup_requires_force(shared_manager: RealNode, tmp_path: Path) -> None:
    file = tmp_path / "backup"
    file.write_text("precious")
    result = shared_manager.ctl("backup", str(file))
    assert (1, f"Error: {file} already exists: use --force to replace it\n") == (
        result.returncode,
        result.stderr,
    )
    assert "precious" == file.read_text()
    assert 0 == shared_manager.ctl("backup", "--force", str(file)).returncode
    assert file.read_bytes().startswith(b"swarmd backup\n")


def test_store_check_works_during_writes(shared_manager: RealNode) -> None:
    load = Load(shared_manager)
    load.start()
    try:
        while load.is_alive() and len(load.created) < 5:
            result = shared_manager.swarmd("store check")
            assert 0 == result.returncode, result.stdout + result.stderr
    finally:
        load.stop()
    assert len(load.created) >= 5
