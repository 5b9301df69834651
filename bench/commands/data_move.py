"""`swarmctl data move` between two workers, and tar over SSH: python -m bench.commands.data_move.

Each host is a network namespace. Both methods end with the data on the disk, but only the move
verifies it and restarts a program. Requires root and sshd.
"""

import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import click
import psutil

from bench.harness.figures import Figure, show
from tests.integration.data.cluster import create, ctl, directory
from tests.support.network.networks import NetNode, lan
from tests.support.servers.ssh import Laptop, Sshd, account

_MIB = 1 << 20


def _write_files(root: Path, count: int, size: int) -> None:
    content = os.urandom(size)
    for number in range(count):
        path = root / str(number // 1000) / str(number)
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content)


def _seconds(command: Sequence[str], environment: dict[str, str]) -> float:
    os.sync()
    started = time.perf_counter()
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True, cwd="/")
    return time.perf_counter() - started


def _peak_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024


def measure(runs: int, scale: int) -> Iterator[Figure]:
    """Yield the times for a few large files and for many small ones."""
    with (
        lan() as net,
        account() as user,
        NetNode(net.host()) as manager,
        NetNode(net.host()) as source,
        NetNode(net.host()) as target,
        Laptop(source.host) as laptop,
        Sshd(target, laptop) as sshd,
    ):
        manager.run()
        source.root.chmod(0o711)
        for node in (source, target):
            node.join(manager.address, manager.worker_token)
        sshd.authorize(user)
        processes = {
            "leader": manager.worker_pid("manager"),
            "source": source.worker_pid("agent"),
            "target": target.worker_pid("agent"),
        }
        swarmctl = f"{Path(sys.executable).parent}/swarmctl"
        for name, count, size in (
            ("large", 16 * scale, 64 * _MIB),
            ("small", 100_000 * scale, 1024),
        ):
            create(manager, name, f"--user={laptop.user.pw_name}", on=source.host.name)
            _write_files(path := directory(source, name), count, size)
            remote = "mkdir copy && tar -C copy -xp && sync -f copy"
            peer = laptop.argv("sh", "-c", f"tar -C {path} -c . | ssh {sshd.url(user)} '{remote}'")
            move = (swarmctl, "data", "move", f"{name}.1", target.host.name)
            pairs = []
            for _ in range(runs):
                pairs.append(
                    (_seconds(peer, laptop.environment), _seconds(move, manager.environment))
                )
                ctl(
                    manager,
                    "data",
                    "move",
                    "--no-copy",
                    "--allow-stale",
                    f"{name}.1",
                    source.host.name,
                )
                shutil.rmtree(directory(target, name))
                shutil.rmtree(Path(user.pw_dir, "copy"))
            theirs, ours = (statistics.median(times) for times in zip(*pairs, strict=True))
            title = f"{count:,} files, {count * size / _MIB:,.0f} MiB"
            yield Figure(f"{title}: tar over SSH", theirs, "s")
            yield Figure(f"{title}: data move", ours, "s")
            yield Figure(f"{title}: ratio", ours / theirs, "times")
            for role, pid in processes.items():
                yield Figure(f"{title}: peak memory of the {role}", _peak_mib(pid), "MiB")
                cpu = psutil.Process(pid).cpu_times()
                yield Figure(f"{title}: total CPU of the {role}", cpu.user + cpu.system, "s")


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=3, show_default=True, help="Runs to take the median of.")
@click.option("--scale", default=1, show_default=True, help="Multiple of 1 GiB and 100,000 files.")
def main(as_json: bool, runs: int, scale: int) -> None:
    """Compare a data move with tar over SSH."""
    show(measure(runs, scale), as_json=as_json)


if __name__ == "__main__":
    main()
