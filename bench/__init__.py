"""The figures that swarmd holds: `python -m bench` measures those of one node, as a table or JSON.

    node.py        one node: start, a killed worker, memory, creates, 1,000 tasks, stop
    figures.py     a figure, and how they are shown
    daemon.py      the real daemon that is measured, in a directory of its own
    join.py        python -m bench.join: one node and many joining, the remote port, a secret
    engine_api.py  python -m bench.engine_api: Docker's Engine API, ours beside Docker Engine's own
    port.py        what the remote port costs, against plain grpcio; measured by join.py
    fleet/         python -m bench.fleet: many tasks on many simulated nodes
    growth.py      python -m bench.growth: more nodes, more tasks; plot.py draws it
    beside.py      python -m bench.beside: the same fleet drives Docker Engine's manager, in turn
    supervisord.py  python -m bench.supervisord: host processes, compared with plain supervisord
    page.py        python -m bench.page: the live page in a browser, with a large cluster
    mesh.py        python -m bench.mesh: a published port beside plain TCP and HAProxy
    soak.py        python -m bench.soak: a cluster lives for a while; does anything grow?
    store.py       python -m bench.store: transactions a second, on each backend
    backup.py      python -m bench.backup: backup and restore of 100,000 objects
    failover.py    python -m bench.failover: a quorum that loses its leader; its writes
    failing.py     how that is measured, of any managers
    writer.py      the client that does not get on meanwhile
    managers.py    swarmd's managers, real ones, on this host
    docker_managers.py  Docker Engine's, beside them
    large.py       a quorum with a large store; measured by failover.py
    simulation.py  python -m bench.simulation: simulated seconds and events a second
    scheduler.py   python -m bench.scheduler: placing up to a million tasks

Nothing here asserts: a loaded machine is no failure. docs/reference/benchmarks.md keeps what was measured, and
on what machine.
"""

import os

# What is measured starts as an installed program does: with byte code that was kept.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
