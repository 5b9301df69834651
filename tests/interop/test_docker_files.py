"""swarmd reads the certificate and key files that Docker Engine writes."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd.errors import CannotBootError, CorruptStateError
from swarmd.security import key_file, unlock_key
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER
from swarmd.security.key_file import LockedError
from swarmd.state import task_file
from swarmd.state.state_dir import StateDir
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module")
def docker() -> Iterator[DockerHost]:
    with lan() as net, docker_host(net) as engine:
        engine.docker("swarm", "init", f"--advertise-addr={engine.host.address}")
        yield engine


def copy_state(docker: DockerHost, directory: Path) -> StateDir:
    """Copy the engine's swarm directory and return it as a swarmd state directory."""
    temporary_files = shutil.ignore_patterns(".*", "*.tmp")  # may be renamed during the copy
    source = docker.root / "data" / "swarm"
    shutil.copytree(source, directory, dirs_exist_ok=True, ignore=temporary_files)
    return StateDir(directory)


def test_manager_identity_is_loaded(docker, tmp_path):
    state_dir = copy_state(docker, tmp_path)
    certificates = NodeCertificates.load(state_dir)
    assert (docker.node_id, MANAGER) == (certificates.identity.node_id, certificates.identity.role)
    assert {"kek-version", "raft-dek"} == set(key_file.read_headers(state_dir.node_key))


def test_swarmkit_task_database_is_recognized_and_rejected(docker, tmp_path):
    state_dir = copy_state(docker, tmp_path)
    with pytest.raises(CannotBootError, match="is a SwarmKit task database"):
        task_file.TaskFile(state_dir).load()


def test_autolocked_key_is_decrypted_with_unlock_key(docker, tmp_path):
    docker.docker("swarm", "update", "--autolock")
    original = StateDir(docker.root / "data" / "swarm")  # Docker encrypts the key asynchronously
    wait(lambda: key_file.is_encrypted(original.node_key), "the encrypted key")
    state_dir = copy_state(docker, tmp_path)
    with pytest.raises(LockedError, match="wrong unlock key"):
        key_file.unlock(state_dir.node_key, b"0" * unlock_key.KEY_BYTES)
    key = unlock_key.parse(docker.docker("swarm", "unlock-key", "-q").strip())

    def read_node_id() -> str:
        state_dir = copy_state(docker, tmp_path)
        key_file.unlock(state_dir.node_key, key)
        with contextlib.suppress(CorruptStateError):  # copied in the middle of a renewal
            return NodeCertificates.load(state_dir).identity.node_id
        return ""

    wait(lambda: docker.node_id == read_node_id(), "a matching key and certificate")
