"""Find out what exists only on this server, before its node leaves."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import grpc

from swarmd.api.conditions import NodeCondition
from swarmd.api.protos.maintenance_pb2 import Holding
from swarmd.cli.node_report import NodeReport
from swarmd.common.concurrency import time_limit
from swarmd.errors import SwarmError
from swarmd.rpc import holdings
from swarmd.rpc.channel import dial_control, dial_manager
from swarmd.rules.replicas import traits
from swarmd.security.certificates import NodeCertificates
from swarmd.state import peers_file
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import read_tasks

_CALL_SECONDS: Final = 5.0
_NO_ANSWER: Final = (grpc.RpcError, SwarmError, OSError, TimeoutError)
_UNKNOWN: Final = "no manager has confirmed another copy"


def read(state_dir: StateDir, node_id: str) -> list[Holding]:
    """Return the managers' answer. Without one, any data on this disk may be the only copy."""
    with contextlib.suppress(*_NO_ANSWER):
        if (found := asyncio.run(_ask(state_dir, node_id))) is not None:
            return found
    return [*_directories(state_dir), *_paths(state_dir)]


async def _ask(state_dir: StateDir, node_id: str) -> list[Holding] | None:
    report = NodeReport.read(state_dir)
    if report.ready and report.facts.get("role") == "manager":  # its key may be encrypted
        socket = Path(report.facts["control_api"])
        async with time_limit(_CALL_SECONDS), await dial_control(socket) as channel:
            return await holdings.read(channel, node_id)
    certificates = NodeCertificates.load(state_dir)
    for remote in peers_file.load(state_dir.remotes):
        try:
            async with (
                time_limit(_CALL_SECONDS),
                dial_manager(remote.addr, certificates) as channel,
            ):
                return await holdings.read(channel, node_id)
        except _NO_ANSWER as error:
            if _is_removal(error):
                return []  # The cluster has already given up this node's data.
    return None


def _is_removal(error: Exception) -> bool:
    return (
        isinstance(error, grpc.aio.AioRpcError)
        and error.code() == grpc.StatusCode.PERMISSION_DENIED
        and NodeCondition.REMOVED.is_text(error.details() or "")
    )


def _directories(state_dir: StateDir) -> Iterator[Holding]:
    for path in sorted(ArtifactDirs(state_dir).data.glob("*/*/")):
        is_marked = any(path.with_suffix(mark).exists() for mark in (".stale", ".partial"))
        if path.is_dir() and not is_marked:
            description = f"the data directory of {path.parent.name}.{path.name} in {path}"
            yield Holding(kind=Holding.DATA_DIRECTORY, description=description, remedy=_UNKNOWN)


def _paths(state_dir: StateDir) -> Iterator[Holding]:
    found: dict[str, str] = {}
    with contextlib.suppress(SwarmError):
        for task in read_tasks(state_dir):
            found |= dict.fromkeys(traits.local_data(task), task.service_annotations.name)
    for path, name in sorted(found.items()):
        description = f"the data of {name} in {path}"
        yield Holding(kind=Holding.LOCAL_DATA, description=description, remedy=_UNKNOWN)
