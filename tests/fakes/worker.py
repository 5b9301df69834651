"""A minimal subprocess for supervision tests: python worker.py NAME [BEHAVIOUR ...]

The behaviours are late-ready and slow-stop (0.5 s each), refuse, corrupt, fail, lose-etcd,
ignore-stop, start-child, and role=worker or role=manager to set the reported role. SIGUSR1 blocks
the event loop, SIGUSR2 keeps it busy briefly, and SIGALRM makes it spin.
Events are appended to the file `journal` in the state directory.
"""

import asyncio
import signal
import sys
import time
from pathlib import Path

from swarmd.errors import CannotBootError, CorruptStateError, SwarmError
from swarmd.ipc.messages import Managers, NodeChanged, Ready, Status
from swarmd.ipc.parent_link import ParentLink
from workers.common.program import run_worker

NAME, *BEHAVIOUR = sys.argv[1:]


def compute(journal: Path, cpu_seconds: float) -> None:
    end = time.process_time() + cpu_seconds
    while time.process_time() < end:
        pass
    record(journal, "computed")


async def main(link: ParentLink) -> None:
    journal = Path(link.config.state_dir) / "journal"
    record(journal, "started")
    # Block the event loop, so that the process neither sends nor receives messages.
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, time.sleep, 60)
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, compute, journal, 0.2)
    asyncio.get_running_loop().add_signal_handler(signal.SIGALRM, compute, journal, 60)
    if "refuse" in BEHAVIOUR:
        raise CannotBootError("invalid --listen-remote-api")
    if "corrupt" in BEHAVIOUR:
        await raise_in_group(CorruptStateError("tasks.db is corrupt"))
    if "lose-etcd" in BEHAVIOUR:
        await raise_in_group(SwarmError("etcd was killed by SIGKILL"))
    if "start-child" in BEHAVIOUR:
        child = await asyncio.create_subprocess_exec("sleep", "60", stdout=2)
        (Path(link.config.state_dir) / "child").write_text(str(child.pid))
    if "fail" in BEHAVIOUR:
        raise RuntimeError("injected failure")
    if "late-ready" in BEHAVIOUR:
        await asyncio.sleep(0.5)
    role = next((option[5:] for option in BEHAVIOUR if option.startswith("role=")), "manager")
    addr = "127.0.0.1:4242" if NAME == "manager" else ""
    link.report(NodeChanged("node-1", "cluster-1", role, addr))
    link.report(Ready())
    link.report(Status({"level": "configured"}))
    try:
        async for update in link.updates():
            record(journal, f"received {update}" if isinstance(update, Managers) else "received")
        await asyncio.Event().wait()
    finally:
        if "slow-stop" in BEHAVIOUR:
            await asyncio.sleep(0.5)
        if "ignore-stop" in BEHAVIOUR:
            await asyncio.sleep(60)
        record(journal, "stopped")


async def raise_in_group(error: Exception) -> None:
    async def fail() -> None:
        raise error

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


def record(journal: Path, event: str) -> None:
    with journal.open("a") as file:
        file.write(f"{NAME} {event}\n")


if __name__ == "__main__":
    run_worker(NAME, main)
