"""Time the deployment of many tasks on many simulated nodes: python -m bench.fleet.

The options --update, --lose and --restart add further phases.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import click

from bench.fleet import Behaviour, Fleet, phases
from bench.fleet.cluster import Cluster
from bench.harness.daemon import Daemon
from bench.harness.figures import Figure, show
from bench.harness.managers import SwarmdManagers, managers
from swarmd.rpc.wakeups import batch_grpc_events

Phase = Callable[[Daemon, Cluster, Fleet], AsyncIterator[Figure]]


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--nodes", default=100, show_default=True, help="Simulated nodes.")
@click.option("--managers", "count", default=1, show_default=True, help="Number of managers.")
@click.option("--tasks", default=10_000, show_default=True, help="Replicas of the test service.")
@click.option("--every-state", is_flag=True, help="Report each state, as real agents do.")
@click.option("--idle", default=10.0, show_default=True, help="Seconds to measure idle CPU usage.")
@click.option("--update", is_flag=True, help="Then update another thousand tasks, 50 at a time.")
@click.option("--lose", is_flag=True, help="Then lose a tenth of the nodes.")
@click.option("--restart", is_flag=True, help="Then kill the manager.")
def main(as_json: bool, tasks: int, idle: float, count: int, **options: Any) -> None:
    """Benchmark one or more managers with simulated nodes."""
    behaviour = Behaviour(every_state=options["every_state"])
    selected: list[Phase] = [
        lambda _, cluster, fleet: phases.join(cluster, fleet, options["nodes"], behaviour),
        lambda _, cluster, fleet: phases.tasks(cluster, fleet, tasks),
        lambda _, cluster, __: phases.idle(cluster, idle),
    ]
    if options["update"]:
        selected.append(lambda _, cluster, __: phases.update(cluster))
    if options["lose"]:
        selected.append(lambda _, cluster, fleet: phases.lose(cluster, fleet, tasks))
    if options["restart"]:
        selected.append(lambda leader, _, fleet: phases.restart(leader, fleet))
    show(measure(selected, count), as_json=as_json)


def measure(selected: list[Phase], count: int) -> Iterator[Figure]:
    """Start `count` managers and run the phases in order."""
    with managers(count) as quorum, asyncio.Runner() as runner:
        figures = _measure(quorum, selected)
        batch_grpc_events(runner.get_loop())
        while figure := runner.run(anext(figures, None)):
            yield figure


async def _measure(quorum: SwarmdManagers, selected: list[Phase]) -> AsyncIterator[Figure]:
    leader = quorum.nodes[quorum.leader()]
    followers = [
        str(other.report()["remote_addr"]) for other in quorum.nodes if other is not leader
    ]
    async with (
        Cluster.connect(leader) as cluster,
        Fleet(cluster.address, cluster.token, other_managers=followers) as fleet,
    ):
        cluster.others = quorum.other_processes(leader)
        await cluster.drain_all()
        for phase in selected:
            async for figure in phase(leader, cluster, fleet):
                yield figure
        slowest = max(agent.slowest_heartbeat for agent in fleet.agents)
        yield Figure("slowest heartbeat overall", slowest, "s")
        for reason, count in fleet.losses.items():
            yield Figure(f"sessions lost: {reason}", count, "")


if __name__ == "__main__":
    main()
