"""Many simulated nodes in one process, for load testing a manager.

    async with Fleet(address, token) as fleet:
        await fleet.join(100, Behaviour(start_seconds=0.2, failure_rate=0.01))

The nodes use the real protocol. Each one joins with a token, has its own certificate and mutual TLS
connection, sends heartbeats, receives assignments and reports task states. Only the execution of
tasks is simulated.
"""

from bench.fleet.behaviour import Behaviour
from bench.fleet.fleet import Fleet

__all__ = ["Behaviour", "Fleet"]
