"""The layout of the node that `swarmd doctor` builds in a temporary network namespace."""

from typing import Final

VXLAN_ID: Final = 4096
BRIDGE: Final = f"sw{VXLAN_ID}"
PREFIX_LENGTH: Final = 24
NODE, PEER, PROCESS, CONTAINER, VIRTUAL_IP = (f"198.19.255.{number}" for number in range(1, 6))
TARGET_PORT: Final = 20000
PUBLISHED_PORTS: Final = {PROCESS: 30000, CONTAINER: 30001}
