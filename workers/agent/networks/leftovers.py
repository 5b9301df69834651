"""Remove this node's proxy, devices and rules, for `swarmd leave` and `swarmd stop --tasks`.

Usage: python -m workers.agent.networks.leftovers STATE_DIR

This is a separate program because the swarmd CLI must not import the `workers` package.
"""

import asyncio
import sys
from pathlib import Path

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.errors import SwarmError
from swarmd.state import cache_files, mirror
from swarmd.state.state_dir import StateDir
from workers.agent.networks.ingress import routes
from workers.agent.networks.isolation import bound_ports, packet_filter
from workers.agent.networks.overlay import firewall, plan
from workers.agent.networks.overlay.kernel import Kernel
from workers.agent.networks.proxy.nginx import Nginx
from workers.names import redirect


async def main(state_dir: StateDir) -> int:
    """Clean up and return the exit status. On failure, print the error and return 1."""
    await Nginx(state_dir, SystemClock()).stop()
    path = state_dir.attachments
    node = cache_files.load(api.Node, path, lambda: mirror.read(path))
    if node is None or not node.id:
        return 0
    kernel = Kernel()
    try:
        await routes.remove()
        await kernel.change_links(plan.plan_removal(await kernel.inspect(), node.id, ()))
        await kernel.prefer_subnets(())
        await packet_filter.remove(state_dir.attachments.parent)
        await bound_ports.remove()
        await redirect.remove()
    except (SwarmError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    firewall.remove()
    return 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main(StateDir(Path(sys.argv[1])))))
