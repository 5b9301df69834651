"""A three-manager cluster tolerates full disks and recovers when space is freed."""

import contextlib
import time
from collections.abc import Iterator, Sequence

import grpc
import pytest

from swarmd import api
from tests.support.consistency.quorum import Managers, remove_config
from tests.support.faults.disks import fill
from tests.support.nodes.cluster import RealNode

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

_CONFIG_BYTES = 400_000  # the limit is 500 KiB
_MAX_WRITES = 50  # more than fit in the database's free pages, and fewer than in its quota


def test_full_disk_on_follower_leader_and_majority(managers: Managers) -> None:
    if not all(node.state_dir.parent.is_mount() for node in managers.nodes):
        pytest.skip("mounting a tmpfs requires root")
    check_writes_continue(managers, [managers.followers[0]])
    check_writes_continue(managers, [managers.leader])
    check_writes_fail(managers, managers.followers)


def check_writes_continue(managers: Managers, full: Sequence[RealNode]) -> None:
    others = [node for node in managers.nodes if node not in full]
    with full_disks(full), managers.load(clients=2, nodes=others) as load:
        config_ids = [create_large_config(others[0]) for _ in range(8)]
        load.wait_written(30)
    load.check()
    managers.wait_healthy()
    remove(managers, config_ids)


def remove(managers: Managers, configs: Sequence[str | None]) -> None:
    for config_id in filter(None, configs):
        remove_config(managers.leader, config_id)


def check_writes_fail(managers: Managers, full: Sequence[RealNode]) -> None:
    """Fill two of three disks, and check that writes fail but no acknowledged write is lost.

    The WAL is preallocated, so etcd may acknowledge a write shortly before it runs out of space.
    Members that keep restarting can also keep the leader in place, and a write then times out.
    """
    other = next(node for node in managers.nodes if node not in full)
    config_ids: list[str | None] = []

    def write_fails() -> bool:
        for node in full:
            fill(node.state_dir.parent)  # etcd frees space when it deletes old files
        config_ids.append(create_large_config(other, grpc.StatusCode.DEADLINE_EXCEEDED))
        return config_ids[-1] is None

    with full_disks(full):
        failed = any(write_fails() for _ in range(_MAX_WRITES))
    managers.wait_healthy()
    # Together, the configs can exceed the size limit of a list response.
    for config_id in filter(None, config_ids):
        reply = managers.leader.call("GetConfig", api.GetConfigRequest(config_id=config_id))
        assert len(reply.config.spec.data) == _CONFIG_BYTES
    remove(managers, config_ids)
    assert failed, f"{_MAX_WRITES} writes succeeded"


def create_large_config(node: RealNode, *failures: grpc.StatusCode) -> str | None:
    """Return the new config's ID, or None if the call failed with UNAVAILABLE or in `failures`."""
    annotations = api.Annotations(name=f"big-{time.time_ns()}")
    spec = api.ConfigSpec(annotations=annotations, data=bytes(_CONFIG_BYTES))
    try:
        reply = node.call("CreateConfig", api.CreateConfigRequest(spec=spec))
    except grpc.RpcError as error:
        if error.code() not in {grpc.StatusCode.UNAVAILABLE, *failures}:  # type: ignore[attr-defined]
            raise
        return None
    return str(reply.config.id)


@contextlib.contextmanager
def full_disks(nodes: Sequence[RealNode]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.callback(fill(node.state_dir.parent).unlink)
        yield
