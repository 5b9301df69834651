"""Obtain a certificate for `swarmd join --force` before the node leaves its current cluster.

Reads a NodeConfig as JSON from standard input and writes the certificate to its state directory.
"""

import asyncio
import logging
import sys
from random import SystemRandom

from swarmd.common.clock import SystemClock
from swarmd.config import NodeConfig
from swarmd.errors import SwarmError
from swarmd.state.state_dir import StateDir
from workers.agent.certificates.enrollment import enroll


def main() -> None:
    """Enroll, or exit with the reason on standard error."""
    logging.disable()
    config = NodeConfig.from_json(sys.stdin.read())
    state_dir = StateDir(config.state_dir)
    state_dir.make()
    try:
        asyncio.run(enroll(config, state_dir, SystemClock(), SystemRandom()))
    except SwarmError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
