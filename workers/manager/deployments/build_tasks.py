"""Build a deployment's releases before it changes any service.

A build is a one-off task that a node prepares and never starts. The node keeps the release, because
a staged spec refers to it.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import nodes, tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.common import ids
from swarmd.rules import labels
from swarmd.rules.lifecycle import one_off, stopping
from swarmd.rules.releases import artifacts
from swarmd.rules.releases.verdicts import Progress, Verdict
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.placement import fit

_MAX_NODES: Final = 10  # Each of the others builds a release before it replaces its own replica.
Member = Deployment.Member


def plan(
    tx: ReadTx,
    members: Iterable[Member],
    specs: Mapping[str, api.ServiceSpec],
    existing: Mapping[str, api.Service],
) -> dict[str, list[api.Task]]:
    """Return the tasks that build each new release, by the name of the first service to use it."""
    known = {artifacts.of_service(service.spec) for service in existing.values()}
    users: dict[artifacts.Release, list[Member]] = {}
    for member in sorted(members, key=lambda item: item.step):
        release = artifacts.of_service(spec := specs[member.name])
        if release and release.setup and release not in known and not stopping.is_off(spec):
            users.setdefault(release, []).append(member)
    planned = {}
    for group in users.values():
        has_task = any(labels.CRON not in specs[item.name].annotations.labels for item in group)
        if has_task and not existing:
            continue  # No program needs protection, and the user needs a service to inspect.
        service_ids = [member.service_id for member in group if member.service_id]
        replicas = [task for key in service_ids for task in tx.tasks.find(by.service(key))]
        for member in group:
            # The output belongs to the log of a service that exists.
            owner = member.service_id or next(iter(service_ids), "")
            if builds := _place(tx, api.Service(id=owner, spec=specs[member.name]), replicas):
                planned[member.name] = builds
                break
    return planned


def _place(tx: ReadTx, service: api.Service, replicas: Sequence[api.Task]) -> list[api.Task]:
    """Build on the nodes of the running replicas, or else on any. A build creates no data."""
    model = one_off.build(service)
    model.desired_state = api.TaskState.READY
    model.spec.ClearField("log_driver")
    model.spec.resources.ClearField("reservations")
    node_ids = {
        task.node_id
        for task in replicas
        if tasks.is_serving(task)
        and replica_data.used_by(model) in ("", replica_data.used_by(task))
    }
    hosts = filter(None, map(tx.nodes.get, sorted(node_ids)))
    placed = [api.Task(node_id=node.id) for node in hosts if fit.accepts_updates(model.spec, node)]
    for task in placed:
        task.MergeFrom(model)
    return placed[:_MAX_NODES] or ([] if replica_data.used_by(model) else [model])


def start(
    tx: WriteTx, member: Member, planned: Iterable[api.Task], now: float, rng: Random
) -> None:
    for task in planned:
        task.id = ids.new_id(rng)
        task.status.CopyFrom(
            api.TaskStatus(state=api.TaskState.NEW, timestamp=times.timestamp(now))
        )
        member.builds.append(tx.tasks.create(task).id)


def find(tx: ReadTx, member: Member) -> list[api.Task]:
    return list(filter(None, map(tx.tasks.get, member.builds)))


def evaluate(tx: ReadTx, builds: Sequence[api.Task]) -> Progress:
    """Return the progress of a release's builds. A node that is down builds it later."""
    total = len(builds)
    if failed := next(filter(tasks.is_terminal, builds), None):
        reasons = (failed.status.err or "the build was interrupted",)
        return Progress(Verdict.FAILED, 0, total, {}, reasons, is_final=True, failed_task=failed)
    active = [
        task
        for task in builds
        if task.status.state < api.TaskState.READY
        and not ((node := tx.nodes.get(task.node_id)) and nodes.is_down(node))
    ]
    return Progress(
        Verdict.WAITING if active else Verdict.CONVERGED,
        total - len(active),
        total,
        dict(Counter(map(tasks.display_state, active))),
        tuple({task.status.err: None for task in active if task.status.err}),
        goal="built",
        is_final=not active,
    )


def delete(tx: WriteTx, deployment: Deployment) -> None:
    for member in deployment.members:
        for task in find(tx, member):
            tx.tasks.delete(task.id)
        del member.builds[:]
