"""Prepare an imported cluster for this host, and predict where its tasks will run.

    python -m workers.import_plan <ImportPlanRequest >ImportPlan

The agent's checks and the manager's orchestrators, allocator and scheduler run on a store in
memory. This is a separate program because the CLI must not import the `workers` package.
"""

import asyncio
import socket
import sys
from collections.abc import AsyncIterator, Iterator
from functools import partial
from random import Random, SystemRandom
from typing import Final

from swarmd import api
from swarmd.api import networks, nodes, services, tasks
from swarmd.api.protos.import_plan_pb2 import ImportPlan, ImportPlanRequest
from swarmd.api.protos.maintenance_pb2 import TaskChange
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock, SystemClock
from swarmd.errors import SwarmError
from swarmd.rules.scheduling import pairs
from swarmd.rules.scheduling.engines import EngineKind
from swarmd.rules.settings import kinds
from swarmd.store import ReadTx, Store, WriteTx, by
from swarmd.store.memory import MemoryBackend
from swarmd.store.snapshot import import_snapshot
from workers.agent.executors.docker.description import NETWORK_DRIVERS
from workers.agent.networks.overlay import encryption, host_description
from workers.agent.networks.overlay.kernel import Kernel
from workers.agent.session.description import describe_host
from workers.manager.common.ipam import subnets
from workers.manager.features.maintenance import forecast, pairing, transfer_forecast
from workers.manager.orchestrators import actions, global_services, replicated, transfers

_ENGINE_ID: Final = "local-engine"
_CHANGED_TABLES: Final = ("nodes", "networks", "tasks")
_State = api.NodeStatus.State


async def plan(
    request: ImportPlanRequest, overlay: list[tuple[str, str]], clock: Clock, rng: Random
) -> ImportPlan:
    """Plan the import. `overlay` has the plugins that describe the host's overlay networking."""
    result, backend = ImportPlan(store=request.store), MemoryBackend()
    engine = next(node for node in request.store.nodes if node.id == request.node_id)
    await import_snapshot(backend, request.store)
    async with Store(backend, clock) as store:
        tx = store.view()
        rejoins = request.has_engines and networks.has_docker_overlay(engine)
        await store.update(partial(_convert, node_id=engine.id, overlay=overlay, rejoins=rejoins))
        if not request.has_engines:
            result.notes.extend([note async for note in _take_networks(store)])
        replace = partial(_replace, now=clock.now(), rng=rng)
        stopped = [task for task in tx.tasks.find() if TaskLabel.HOST.is_set(task)]
        await forecast.apply(store, [partial(replace, task=task) for task in stopped])
        for table in _CHANGED_TABLES:
            del getattr(result.store, table)[:]
            getattr(result.store, table).extend(getattr(tx, table).find())

        # The rest is a prediction, which is not imported.
        await forecast.apply(store, [partial(_connect, node_id=n.id) for n in tx.nodes.find()])
        await _orchestrate(store, clock, rng)
        if rejoins:
            result.engine_id = _ENGINE_ID
            await store.update(partial(_pair_engine, engine=engine))
            await _orchestrate(store, clock, rng)
        result.replicas.extend(_replicas(tx, request.store))
    return result


def _convert(tx: WriteTx, node_id: str, overlay: list[tuple[str, str]], *, rejoins: bool) -> None:
    """Give the node the description that its agent will report."""
    node = tx.nodes.copy(node_id)
    if not nodes.is_described(node):
        node.description.CopyFrom(describe_host(socket.gethostname()))
    plugins = node.description.engine.plugins
    kept = [(p.type, p.name) for p in plugins if p.type != "Network"]
    kept += [("Network", name) for name in sorted(NETWORK_DRIVERS)]
    del plugins[:], node.attachments[:]
    for kind, name in (*kept, *overlay, *(("Engine", str(name)) for name in EngineKind)):
        plugins.add(type=kind, name=name)
    kinds.describe(node.description)
    node.status.state = _State.UNKNOWN
    if rejoins:
        node.spec.annotations.labels[pairs.PARTNER] = ""
    tx.nodes.update(node)


async def _take_networks(store: Store) -> AsyncIterator[str]:
    """Pass the overlay networks to swarmd's driver, and yield notes about the exceptions."""
    tx = store.view()
    overlays = list(filter(networks.gives_virtual_addresses, tx.networks.find()))
    change = partial(subnets.change_driver, driver=networks.NODES, avoid=overlays, keep=True)
    for old in overlays:
        try:
            new = await store.update(partial(change, network_id=old.id))
        except SwarmError as error:
            yield str(error)
            continue
        before, after = old.ipam.configs[0].subnet, new.ipam.configs[0].subnet
        if before != after:
            name = old.spec.annotations.name
            yield f"network {name}: moves to {after}, because this host has a route to {before}"


def _replace(tx: WriteTx, task: api.Task, now: float, rng: Random) -> None:
    service = tx.services.get(task.service_id)
    if service and (tx.nodes.get(task.node_id) or not services.is_per_node(service)):
        transfers.replace(tx, task, service, now, rng)


def _connect(tx: WriteTx, node_id: str) -> None:
    node = tx.nodes.copy(node_id)
    if nodes.is_down(node):
        return
    node.status.state = _State.READY
    if not (nodes.is_foreign(node) or networks.why_no_wireguard(node)):
        node.description.engine.plugins.add(type=networks.WIREGUARD, name="created at startup")
    tx.nodes.update(node)


def _pair_engine(tx: WriteTx, engine: api.Node) -> None:
    worker = api.Node(id=_ENGINE_ID, description=engine.description, status=engine.status)
    worker.status.state = _State.READY
    tx.nodes.create(worker)
    pairing.pair(tx, engine.id, worker.id)


async def _orchestrate(store: Store, clock: Clock, rng: Random) -> None:
    """Create and schedule the tasks that the manager would."""
    tx, now = store.view(), clock.now()
    decide = partial(actions.apply, now=now, rng=rng, delay_passed=True)
    await forecast.apply(store, [partial(decide, task_id=task.id) for task in tx.tasks.find()])
    await forecast.apply(store, transfers.plan(tx, tx.services.find(), now, rng))
    for service in tx.services.find():
        if services.is_global(service):
            await forecast.apply(store, global_services.plan_service(tx, service, now, rng))
        elif services.is_replicated(service):
            found = await replicated.classify_slots(tx.tasks.find(by.service(service.id)), service)
            await forecast.apply(store, list(replicated.plan(tx, service, found, now, rng)))
    await forecast.settle(store, clock, rng)


def _replicas(tx: ReadTx, source: api.StoreSnapshot) -> Iterator[TaskChange]:
    """Describe each replica. It has a `task_id` if its task keeps running."""
    running = {task.id: task for task in source.tasks if tasks.is_assigned(task)}
    current = forecast.current_tasks(tx)
    for task in current.values():
        yield transfer_forecast.describe(running.get(task.id, api.Task()), task)
    had_tasks = {task.service_id for task in source.tasks if TaskLabel.HOST.is_set(task)}
    for service_id in sorted(had_tasks - {service_id for service_id, _ in current}):
        if (service := tx.services.get(service_id)) and services.is_global(service):
            reason = "no node satisfies its constraints"
            yield TaskChange(action=TaskChange.UNAVAILABLE, service_id=service_id, reason=reason)


async def _main() -> None:
    request, kernel = ImportPlanRequest.FromString(sys.stdin.buffer.read()), Kernel()
    overlay = []
    if not (unavailable := await kernel.check_support()):
        overlay = [("Network", networks.NODES), *host_description.plugins(await kernel.inspect())]
    if reason := encryption.check_support():
        overlay.append((networks.NO_WIREGUARD, reason))
    result = await plan(request, overlay, SystemClock(), SystemRandom())
    if unavailable:
        result.notes.append(f"this host: overlay networking is unavailable: {unavailable}")
    sys.stdout.buffer.write(result.SerializeToString())


if __name__ == "__main__":
    asyncio.run(_main())
