"""An agent never assumes a longer lease than the leader and the guard do."""

import asyncio
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.protos.node_loss_pb2 import RenewLeasesResponse
from swarmd.common.clock import SystemClock
from swarmd.state.state_dir import StateDir
from tests.support.objects import builders
from workers.agent.leases import lease_file
from workers.agent.leases.guard_client import GuardClient
from workers.agent.leases.holder import LeaseHolder


@pytest.mark.parametrize(
    ("label", "old_terms", "granted", "expected"),
    [
        ("", None, 60, 60),
        ("", None, None, 30),  # a 0.3.0 leader, or a lease that one has stored
        ("", None, 30, 30),
        ("", 30, 60, 30),  # a task that a 0.3.0 agent started
        ("invalid", None, None, 30),
        ("2m", None, None, 120),
    ],
)
async def test_deadline_in_a_mixed_cluster(tmp_path, label, old_terms, granted, expected):
    task = builders.task(state=api.TaskState.RUNNING if old_terms else api.TaskState.READY)
    task.service_annotations.labels["swarmd.node-loss"] = "at-most-one"
    task.service_annotations.labels["swarmd.node-loss.lease"] = label
    state_dir = StateDir(tmp_path)
    state_dir.volatile.leases.mkdir(parents=True)
    guard = GuardClient(state_dir, lambda _: "unix:///none")
    guard.ensure_running = lambda: asyncio.sleep(0)
    holder = LeaseHolder(guard, lambda _: None, SystemClock())
    if old_terms:
        terms = lease_file.Terms(task.id, old_terms, 10, "unix:///none", "")
        path = lease_file.path_of(state_dir.volatile.leases, task.id)
        lease_file.write(path, terms, guard.now() + 20)
        holder.adopt(task)
    acquired = asyncio.create_task(holder.acquire(task))
    await asyncio.sleep(0)

    async def renew(request, timeout):  # noqa: ASYNC109 - the signature of a gRPC stub
        seconds = {task.id: granted} if granted else {}
        return RenewLeasesResponse(granted_task_ids=request.task_ids, seconds=seconds)

    before = guard.now()
    await holder._exchange(SimpleNamespace(RenewLeases=renew), "session")
    await acquired
    assert before <= guard.deadline(task.id) - expected <= guard.now()
