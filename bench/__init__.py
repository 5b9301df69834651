"""Benchmarks for swarmd.

`python -m bench` measures a single node. docs/development/performance.md and
docs/reference/benchmarks.md list the commands of the other benchmarks.

Benchmarks report results but never fail because of them, since timings depend on the machine's
load. The manual's benchmark page lists the current results and the hardware used.
"""

import os

# Measure start-up with cached bytecode, as in a real installation.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
