"""Build the table that shortens the conntrack timeout of closed TCP connections to some ports."""

from collections.abc import Iterable, Mapping
from typing import Final

from workers.common.nftables.tables import Chain, Elements, Table

TABLE: Final = "swarmd-timeouts"
SECONDS: Final = 2


def build_table(ports: Iterable[int], matches: Mapping[str, str], seconds: int = SECONDS) -> Table:
    """Build the table. `matches` has the expression that selects the connections in each hook."""
    # A NAT chain sees only a connection's first packet. These run before those of the mesh.
    chains = {
        f"sw-{hook}": Chain(
            (f'{match} tcp dport @sw-ports ct timeout set "sw-closed"',),
            f"type nat hook {hook} priority -106;",
        )
        for hook, match in matches.items()
    }
    sets = {"sw-ports": Elements("inet_service", set(map(str, ports)))}
    policy = f"protocol tcp; l3proto ip; policy = {{ time_wait: {seconds}, close: {SECONDS} }};"
    return Table(TABLE, sets, chains, timeouts={"sw-closed": policy})
