"""Three managers, and a disk is full: the others go on, and with room all of them do."""

import time
from collections.abc import Sequence
from pathlib import Path

import grpc
import pytest

from swarmd import api
from tests.support.cluster import RealNode, wait
from tests.support.disks import fill
from tests.support.quorum import Managers

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

_BIG = 400_000  # bytes; a config may have 500


def test_disks_are_full_one_after_the_other(managers: Managers) -> None:
    if not all(node.state_dir.parent.is_mount() for node in managers.nodes):
        pytest.skip("only root may mount a small tmpfs")
    goes_on_without(managers, [managers.followers[0]])
    goes_on_without(managers, [managers.leader])
    is_refused_without(managers, managers.followers)


def goes_on_without(managers: Managers, full: Sequence[RealNode]) -> None:
    others = [node for node in managers.nodes if node not in full]
    ballast = [fill(node.state_dir.parent) for node in full]
    with managers.load(clients=2, nodes=others) as load:
        kept = [write_big(others[0]) for _ in range(8)]
        load.wait_written(30)
    load.check()
    make_room(managers, ballast)
    remove(managers, kept)


def remove(managers: Managers, configs: Sequence[str | None]) -> None:
    for one in filter(None, configs):
        managers.leader.call("RemoveConfig", api.RemoveConfigRequest(config_id=one))


def is_refused_without(managers: Managers, full: Sequence[RealNode]) -> None:
    """Two of three: writes are refused in so many words, none that was not is lost; tasks run on.

    The log has room of its own, and etcd needs more of the disk a moment after it acknowledged.
    """
    other = next(node for node in managers.nodes if node not in full)
    ballast = [fill(node.state_dir.parent) for node in full]
    kept: list[str | None] = []

    def is_refused() -> bool:
        kept.append(write_big(other))
        return kept[-1] is None

    wait(is_refused, "a refusal")
    make_room(managers, ballast)
    found = {
        one.id for one in managers.leader.call("ListConfigs", api.ListConfigsRequest()).configs
    }
    assert set() == {one for one in kept if one} - found
    remove(managers, kept)


def write_big(node: RealNode) -> str | None:
    """The id of what was acknowledged; None where it was refused in so many words."""
    annotations = api.Annotations(name=f"big-{time.time_ns()}")
    spec = api.ConfigSpec(annotations=annotations, data=bytes(_BIG))
    try:
        reply = node.call("CreateConfig", api.CreateConfigRequest(spec=spec))
    except grpc.RpcError as refusal:
        if refusal.code() is not grpc.StatusCode.UNAVAILABLE:  # type: ignore[attr-defined]
            raise
        return None
    return str(reply.config.id)


def make_room(managers: Managers, ballast: Sequence[Path]) -> None:
    for one in ballast:
        one.unlink()
    managers.wait_healthy()
