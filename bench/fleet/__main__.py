"""python -m bench.fleet: many tasks on many nodes, from create to all RUNNING and quiet.

With --update, --lose and --restart, also what may come after that.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import click

from bench.daemon import Daemon
from bench.figures import Figure, show
from bench.fleet import Behaviour, Fleet, phases
from bench.fleet.cluster import Cluster
from bench.managers import SwarmdManagers, managers
from swarmd.rpc.wakeups import batch_grpc_events

Phase = Callable[[Daemon, Cluster, Fleet], AsyncIterator[Figure]]


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--nodes", default=100, show_default=True, help="Simulated nodes.")
@click.option("--managers", "count", default=1, show_default=True, help="Managers of them.")
@click.option("--tasks", default=10_000, show_default=True, help="Tasks of one service on them.")
@click.option("--every-state", is_flag=True, help="Report each state, as real agents do.")
@click.option("--idle", default=10.0, show_default=True, help="Seconds to look at it idle.")
@click.option("--update", is_flag=True, help="Then update another thousand tasks, 50 at a time.")
@click.option("--lose", is_flag=True, help="Then lose a tenth of the nodes.")
@click.option("--restart", is_flag=True, help="Then kill the manager.")
def main(as_json: bool, tasks: int, idle: float, count: int, **options: Any) -> None:
    """Measure a manager, or several, under a fleet."""
    how = Behaviour(every_state=options["every_state"])
    chosen: list[Phase] = [
        lambda _, cluster, fleet: phases.join(cluster, fleet, options["nodes"], how),
        lambda _, cluster, fleet: phases.tasks(cluster, fleet, tasks),
        lambda _, cluster, __: phases.idle(cluster, idle),
    ]
    if options["update"]:
        chosen.append(lambda _, cluster, __: phases.update(cluster))
    if options["lose"]:
        chosen.append(lambda _, cluster, fleet: phases.lose(cluster, fleet, tasks))
    if options["restart"]:
        chosen.append(lambda one, _, fleet: phases.restart(one, fleet))
    show(measure(chosen, count), as_json=as_json)


def measure(chosen: list[Phase], count: int) -> Iterator[Figure]:
    """So many fresh managers, and one phase after another."""
    with managers(count) as some, asyncio.Runner() as runner:
        figures = _measure(some, chosen)
        batch_grpc_events(runner.get_loop())
        while figure := runner.run(anext(figures, None)):
            yield figure


async def _measure(some: SwarmdManagers, chosen: list[Phase]) -> AsyncIterator[Figure]:
    one = some.nodes[some.leader()]
    further = [str(other.report()["remote_addr"]) for other in some.nodes if other is not one]
    async with (
        Cluster.connect(one) as cluster,
        Fleet(cluster.address, cluster.token, other_managers=further) as fleet,
    ):
        cluster.others = some.other_processes(one)
        await cluster.drain_all()
        for phase in chosen:
            async for figure in phase(one, cluster, fleet):
                yield figure
        slowest = max(agent.slowest_heartbeat for agent in fleet.agents)
        yield Figure("slowest heartbeat of all", slowest, "s")
        for why, count in fleet.losses.items():
            yield Figure(f"sessions lost: {why}", count, "")


if __name__ == "__main__":
    main()
