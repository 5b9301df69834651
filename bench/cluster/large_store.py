"""Join, start-up and failover times with a large store."""

import statistics
from collections.abc import Iterator

from bench.cluster.backup import fill
from bench.cluster.failover_timing import time_failovers
from bench.harness.daemon import daemon
from bench.harness.figures import Figure
from bench.harness.managers import SwarmdManagers, manager_join_environment

_RUNS = 3


def measure_large_store(objects: int, tasks: int) -> Iterator[Figure]:
    """Measure a store with `objects` objects: `tasks` running tasks, and configs for the rest."""
    name = f"with {objects:,} objects, {tasks:,} of them tasks"
    with daemon() as first:
        first.start()
        first.stop()
        fill(first, objects, tasks)
        yield Figure(f"single manager starts {name}", first.start(), "s")
        with daemon(**manager_join_environment(first)) as second:
            yield Figure("… second manager joins (store migrates to etcd)", second.start(), "s")
            with daemon(**manager_join_environment(first)) as third:
                yield Figure("… third manager joins (loads the full store)", third.start(), "s")
                cluster = SwarmdManagers([first, second, third])
                follower = cluster.nodes[(cluster.leader() + 1) % len(cluster.nodes)]
                follower.stop()
                yield Figure("… a follower starts", follower.start(), "s")
                for scenario, terminate in (
                    ("stopped", cluster.stop),
                    ("killed with its host", cluster.kill),
                ):
                    median = statistics.median(time_failovers(cluster, terminate, _RUNS))
                    yield Figure(f"… the leader is {scenario}, p50 of {_RUNS}", median, "s")
