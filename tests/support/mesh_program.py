"""Run one node's routing mesh without the rest of the agent. Started by tests.support.mesh.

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
from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.clock import SystemClock
from swarmd.logs import set_up
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress.mesh import RoutingMesh


async def main(node_id: str, directory: str) -> None:
    clock = SystemClock()
    discovery = Discovery(NetworkHost().file(Path(directory) / "discovery"), clock, Random(1))
    mesh = RoutingMesh(node_id, discovery, NetworkHost(), clock)
    running: list[api.Task] = []
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    mesh_task = asyncio.create_task(mesh.run(lambda: ((task, task.status) for task in running)))
    while line := (await reader.readline()).decode().split():
        command, argument = line
        started = clock.monotonic()
        match command:
            case "learn":
                await discovery.apply([FollowResponse.FromString(Path(argument).read_bytes())])
                mesh.refresh()
                await mesh._loop.sync()
                await mesh._balancer.wait_installed(())
            case "tasks":
                snapshot = api.StoreSnapshot.FromString(Path(argument).read_bytes())
                running[:] = snapshot.tasks
                mesh.refresh()
                await mesh._loop.sync()
            case "close":
                await mesh.drain(
                    next((task for task in running if task.id == argument), api.Task())
                )
        sys.stdout.write(f"{clock.monotonic() - started}\n")
        sys.stdout.flush()
    mesh_task.cancel()
    await asyncio.gather(mesh_task, return_exceptions=True)


if __name__ == "__main__":
    set_up("mesh", "info")
    asyncio.run(main(*sys.argv[1:]))
