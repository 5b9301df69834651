"""The mesh of one node, without the rest of its agent: run in a host's network by tests/support/mesh.py.

Reads a line at a time, and answers each with one:
    learn FILE          all that managers tell, a FollowResponse
    close TASK          as before the task is stopped; answers with the seconds that it took
    tasks FILE          what runs here, the tasks of a StoreSnapshot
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
from workers.agent.networks.ingress.mesh import RoutingMesh


async def main(node_id: str, directory: str) -> None:
    clock = SystemClock()
    discovery = Discovery(Path(directory) / "discovery", clock, Random(1))
    mesh = RoutingMesh(node_id, discovery, clock)
    running: list[api.Task] = []
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    keeping = asyncio.create_task(mesh.run(lambda: ((task, task.status) for task in running)))
    while line := (await reader.readline()).decode().split():
        word, name = line
        started = clock.monotonic()
        match word:
            case "learn":
                await discovery.apply([FollowResponse.FromString(Path(name).read_bytes())])
                mesh.refresh()
                await mesh._wait_done(mesh._wanted)
            case "tasks":
                whole = api.StoreSnapshot.FromString(Path(name).read_bytes())
                running[:] = whole.tasks
                mesh.refresh()
                await mesh._wait_done(mesh._wanted)
            case "close":
                await mesh.drain(next((one for one in running if one.id == name), api.Task()))
        sys.stdout.write(f"{clock.monotonic() - started}\n")
        sys.stdout.flush()
    keeping.cancel()
    await asyncio.gather(keeping, return_exceptions=True)


if __name__ == "__main__":
    set_up("mesh", "info")
    asyncio.run(main(*sys.argv[1:]))
