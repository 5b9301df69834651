"""The certificates that a Docker Engine keeps on disk, as SwarmKit writes them: we read them."""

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
from swarmd.state.state_dir import StateDir
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.cluster import wait
from tests.support.networks import lan
from workers.agent.tasks import task_file

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module")
def docker() -> Iterator[DockerHost]:
    with lan() as net, docker_host(net) as made:
        made.docker("swarm", "init", f"--advertise-addr={made.host.address}")
        yield made


def copied(docker: DockerHost, directory: Path) -> StateDir:
    """What lies there, as the state directory of a node of ours."""
    under_way = shutil.ignore_patterns(".*", "*.tmp")  # files that are about to get their names
    source = docker.root / "data" / "swarm"
    shutil.copytree(source, directory, dirs_exist_ok=True, ignore=under_way)
    return StateDir(directory)


def test_a_managers_files_say_who_it_is(docker, tmp_path):
    state_dir = copied(docker, tmp_path)
    found = NodeCertificates.load(state_dir)
    assert (docker.node_id, MANAGER) == (found.identity.node_id, found.identity.role)
    assert {"kek-version", "raft-dek"} == set(key_file.read_headers(state_dir.node_key))


def test_its_task_database_is_told_to_be_what_it_is(docker, tmp_path):
    state_dir = copied(docker, tmp_path)
    with pytest.raises(CannotBootError, match="SwarmKit's own agent"):
        task_file.open_file(state_dir.tasks_db)


def test_a_locked_managers_key_opens_with_its_unlock_key(docker, tmp_path):
    docker.docker("swarm", "update", "--autolock")
    own = StateDir(docker.root / "data" / "swarm")  # it seals its key a moment after the answer
    wait(lambda: key_file.is_encrypted(own.node_key), "the sealed key")
    state_dir = copied(docker, tmp_path)
    with pytest.raises(LockedError, match="wrong unlock key"):
        key_file.unlock(state_dir.node_key, b"0" * unlock_key.KEY_BYTES)
    told = unlock_key.parse(docker.docker("swarm", "unlock-key", "-q").strip())

    def opened() -> str:
        state_dir = copied(docker, tmp_path)
        key_file.unlock(state_dir.node_key, told)
        with contextlib.suppress(CorruptStateError):  # copied between the two files of a renewal
            return NodeCertificates.load(state_dir).identity.node_id
        return ""

    wait(lambda: docker.node_id == opened(), "a key and a certificate that fit")
