"""Benchmarks for swarmd.

`python -m bench` measures a single node. Run any other benchmark with `python -m bench.NAME`:
artifacts, backup, beside (compared with Docker Swarm), calls (function calls in the manager),
engine_api, failover, fleet, growth, https, join, mesh, other_software, page (the dashboard),
remote, scheduler, simulation, soak, stack, store, supervisord, tutorial or virtual_ip.

Benchmarks report results but never fail because of them, since timings depend on the machine's
load. The manual's benchmark page lists the current results and the hardware used.
"""

import os

# Measure start-up with cached bytecode, as in a real installation.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
