"""Run one node's routing mesh without the rest of the agent. Started by tests.support.network.mesh.

Reads one command per line and prints its duration in seconds:
    learn FILE          apply the discovery state in a FollowResponse
    close TASK          drain a task, as the agent does before stopping it
    tasks FILE          set the local tasks from a StoreSnapshot
"""

import asyncio
import sys
from pathlib import Path
from random import Random

from swarmd import api
from swarmd.api import conditions, networks
from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundTask
from swarmd.common.clock import SystemClock
from swarmd.common.concurrency import background
from swarmd.common.logs import set_up
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress.mesh import RoutingMesh
from workers.agent.networks.routing import Routing


def assign(process: api.Task, record: FoundTask | None, *, is_closed: bool) -> api.Task:
    """Return the local task that matches a record. Without a record, the task is stopping."""
    task = api.Task(desired_state=api.TaskState.RUNNING)
    task.MergeFrom(process)
    if record is None or is_closed:
        conditions.set_stop_reason(task.status, conditions.StopReason.REQUESTED)
    else:
        task.service_id, task.slot, task.node_id = record.service_id, record.slot, record.node_id
        conditions.set_unhealthy(task.status, record.unhealthy)
        ingress = task.networks.add(addresses=task.networks[0].addresses).network
        ingress.id, ingress.driver_state.name = "ingress", networks.NODES
        for target, port in record.chosen_ports.items():
            task.status.port_status.ports.add(target_port=target, published_port=port)
    return task


async def main(node_id: str, directory: str) -> None:
    clock, host, state_dir = SystemClock(), NetworkHost(), StateDir(Path(directory))
    state_dir.discovery.parent.mkdir(exist_ok=True)
    discovery = Discovery(clock, Random(1))
    routing = Routing(node_id, discovery, state_dir, host, clock)
    mesh = RoutingMesh(routing, host, TaskDirs(state_dir), clock)
    running: dict[str, api.Task] = {}
    closed: set[str] = set()

    def local_tasks():
        for key, process in running.items():
            task = assign(process, routing.records.value.tasks.get(key), is_closed=key in closed)
            yield task, task.status

    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    node = api.Node(id=node_id)
    async with background(routing.run(local_tasks, lambda: node)), background(mesh.run()):
        while line := (await reader.readline()).decode().split():
            command, argument = line
            started = clock.monotonic()
            match command:
                case "learn":
                    discovery.apply([FollowResponse.FromString(Path(argument).read_bytes())])
                    await routing.loop.sync()
                    await mesh._loop.sync()
                    await mesh._balancer.wait_installed(())
                case "tasks":
                    snapshot = api.StoreSnapshot.FromString(Path(argument).read_bytes())
                    running = {task.id: task for task in snapshot.tasks}
                    await routing.loop.sync()
                    await mesh._loop.sync()
                case "close":
                    closed.add(argument)
                    await mesh.drain(running.get(argument, api.Task()))
            sys.stdout.write(f"{clock.monotonic() - started}\n")
            sys.stdout.flush()


if __name__ == "__main__":
    set_up("mesh", "info")
    asyncio.run(main(*sys.argv[1:]))
