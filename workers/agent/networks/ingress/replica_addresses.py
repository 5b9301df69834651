"""The fixed loopback addresses at which the proxy reaches the replicas of a service.

nginx lists them, with the service's port, and the mesh points each one at a task. A release or a
crash therefore needs no reload. An address without a task is balanced like the port itself.

With affinity, nginx hashes its clients to a constant number of addresses, which the replicas share.
"""

import functools
import hashlib
from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import Final

from swarmd.api.protos.discovery_pb2 import FoundTask

NETWORK: Final = IPv4Network("127.93.0.0/16")
_MAX_REPLICAS: Final = 1024
_AFFINITY_ADDRESSES: Final = 256


def list_addresses(replicas: int, *, affinity: bool) -> list[str]:
    count = _AFFINITY_ADDRESSES if affinity else min(max(replicas, 1), _MAX_REPLICAS)
    return [str(NETWORK[index + 1]) for index in range(count)]


def assign(tasks: Sequence[FoundTask], *, affinity: bool) -> dict[str, tuple[str, ...]]:
    """Return the addresses of a service's tasks by ID. All nodes get the same result."""
    tasks = sorted(tasks, key=lambda task: (task.slot, task.id))
    if not (affinity and tasks):
        addresses = list_addresses(len(tasks), affinity=False)
        return {task.id: (address,) for task, address in zip(tasks, addresses, strict=False)}
    replicas = {str(task.slot or task.node_id): task for task in tasks}
    return {replicas[key].id: share for key, share in _share(tuple(replicas)).items()}


@functools.lru_cache(maxsize=256)
def _share(replicas: tuple[str, ...]) -> dict[str, tuple[str, ...]]:
    """Use rendezvous hashing, so that a replica that comes or goes moves no other's clients."""
    shares = dict.fromkeys(replicas, tuple[str, ...]())
    for address in list_addresses(len(replicas), affinity=True):
        weights = {hashlib.sha256(f"{address} {key}".encode()).digest(): key for key in replicas}
        shares[weights[max(weights)]] += (address,)
    return shares
