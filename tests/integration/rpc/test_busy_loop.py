"""Tests that a busy event loop serves many calls in each iteration."""

import asyncio
import sys
import time
from pathlib import Path

from swarmd.rpc.channel import dial_manager
from swarmd.rpc.server import Server
from swarmd.rpc.wakeups import batch_grpc_events
from tests.integration.rpc.probe import (
    CALLERS,
    ROOT,
    Probe,
    get_root,
    make_probe_server,
    run_server,
)
from workers.manager.dispatcher.serving_clock import drain_pending_calls

CALLS = 200
CLIENT_SCRIPT = """
import asyncio, sys
from swarmd.rpc.channel import dial_to_join
from tests.integration.rpc.probe import get_root

async def main(address, root):
    channels = [dial_to_join(address, root.encode()) for _ in range(50)]
    await asyncio.gather(*map(get_root, channels))
    print("ready", flush=True)
    sys.stdin.readline()
    await asyncio.gather(*(get_root(channel) for channel in channels for _ in range(4)))

asyncio.run(main(*sys.argv[1:]))
"""


async def start_client(address: str) -> asyncio.subprocess.Process:
    """Start a process that opens 50 connections, waits for input and then makes 200 calls."""
    return await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", CLIENT_SCRIPT, address, ROOT.certificate_pem.decode()),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        cwd=Path(__file__).parents[3],
    )


async def keep_loop_busy(stop: asyncio.Event) -> int:
    """Block for 10 ms in every loop iteration until stopped, and return the iteration count."""
    iterations = 0
    while not stop.is_set():
        time.sleep(0.01)  # noqa: ASYNC251 - blocks the loop on purpose
        iterations += 1
        await asyncio.sleep(0)
    return iterations


async def test_calls_share_loop_iterations() -> None:
    """Without batching, grpcio needs four iterations for each call."""
    batch_grpc_events(asyncio.get_running_loop())
    probe = Probe()
    server = make_probe_server(probe)
    port = server.listen_remote("127.0.0.1:0")
    async with run_server(server):
        client = await start_client(f"127.0.0.1:{port}")
        assert client.stdin is not None
        assert client.stdout is not None
        async with asyncio.timeout(60):
            assert b"ready\n" == await client.stdout.readline()
            stop = asyncio.Event()
            iterations = asyncio.create_task(keep_loop_busy(stop))
            client.stdin.write(b"go\n")
            assert 0 == await client.wait()
            stop.set()
            assert await iterations < 2 * CALLS
    assert CALLS + 50 == len(probe.callers)


async def test_drain_processes_all_received_calls(
    server: Server, remote: str, probe: Probe
) -> None:
    async with dial_manager(remote, CALLERS["worker"]) as channel:
        await get_root(channel)
        before = len(probe.callers)
        calls = [asyncio.ensure_future(get_root(channel)) for _ in range(CALLS)]
        async with asyncio.timeout(30):
            while len(probe.callers) < before + CALLS // 2:  # noqa: ASYNC110 - leave half queued
                await asyncio.sleep(0)
            await drain_pending_calls()
        assert before + CALLS == len(probe.callers)
        await asyncio.gather(*calls)
