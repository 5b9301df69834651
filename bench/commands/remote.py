"""Commands over a reused SSH connection, and on the manager: python -m bench.commands.remote.

The manager and the client are in separate network namespaces. Requires root and sshd.
"""

import statistics
import subprocess
import time
from collections.abc import Iterator

import click

from bench.harness.figures import Figure, show
from swarmd import api
from tests.support.network.networks import NetNode, lan
from tests.support.objects import builders
from tests.support.servers.ssh import FORCED_COMMAND, Laptop, Sshd, account


def _seconds(command: list[str], laptop: Laptop) -> float:
    started = time.perf_counter()
    subprocess.run(
        command, env=laptop.environment, cwd=laptop.home, stdout=subprocess.DEVNULL, check=True
    )
    return time.perf_counter() - started


def measure(runs: int, services: int) -> Iterator[Figure]:
    """Yield the times of `service ls` with this number of services, and with ten times as many."""
    with (
        lan() as net,
        account() as user,
        NetNode(net.host()) as node,
        Laptop(net.host()) as laptop,
        Sshd(node, laptop) as sshd,
    ):
        node.run()
        sshd.authorize(user, FORCED_COMMAND)
        node.ctl("role", "grant", "admin", "--user", user.pw_name).check_returncode()
        # Both commands have the same role, and start through the same wrappers.
        local = laptop.argv("swarmctl", f"--socket={node.socket}", "service", "ls", user=user)
        remote = laptop.argv("swarmctl", f"--host={sshd.url(user)}", "service", "ls")
        yield Figure("first command, with the SSH login", _seconds(remote, laptop) * 1000, "ms")
        for start, count in ((0, services), (services, 10 * services)):
            for number in range(start, count):
                task = api.TaskSpec(container=builders.container(command=["sleep", "1000"]))
                spec = builders.service(replicas=0, task_spec=task).spec
                spec.annotations.name = f"service{number}"
                node.call("CreateService", api.CreateServiceRequest(spec=spec))
            pairs = [(_seconds(local, laptop), _seconds(remote, laptop)) for _ in range(runs)]
            near, far = (statistics.median(times) for times in zip(*pairs, strict=True))
            yield Figure(f"{count} services, on the manager", near * 1000, "ms")
            yield Figure(f"{count} services, over SSH", far * 1000, "ms")
            yield Figure(f"{count} services, ratio", far / near, "times")


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=21, show_default=True, help="Runs to take the median of.")
@click.option("--services", default=100, show_default=True, help="Services in the first list.")
def main(as_json: bool, runs: int, services: int) -> None:
    """Compare swarmctl over SSH with swarmctl on the manager."""
    show(measure(runs, services), as_json=as_json)


if __name__ == "__main__":
    main()
