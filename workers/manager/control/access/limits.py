"""What a grant can demand of each task: a private network, and caps on memory and CPU.

Unlike a privilege, the lack of these does not keep a deployer from changing a service, because that
is how the service gets them.
"""

import math
from collections.abc import Iterator
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.rules import grants
from swarmd.rules.networking.sockets import TcpAddress
from swarmd.rules.settings import options
from workers.manager.control.access.permissions import RefusedError, raise_all
from workers.manager.control.access.scope import Scope

_NANO: Final = 10**9
_NODE_NETWORK: Final = ("the node's network", "--private-network")


def check(scope: Scope, held: api.ServiceSpec | None = None) -> None:
    """Refuse what exceeds the grants. In a rollback, what the `held` spec has is allowed too."""
    raise_all([*_find_shared_network(scope, held), *_find_excess(scope, held)])


def _shared_network(spec: api.ServiceSpec) -> tuple[str, str] | None:
    """Return the setting that exposes a network of the node to the tasks, and its alternative."""
    if not images.is_host(spec.task.container.image):
        return None if spec.task.networks else ("Docker's default bridge", "an overlay --network")
    values = options.of_service(spec)
    if not values.private_network:
        return _NODE_NETWORK
    # Such a socket stays in the node's namespace, and a task can reuse it for outgoing connections.
    if any(isinstance(address, TcpAddress) for address in values.socket):
        return "a TCP --socket on the node's network", "a published port or a Unix socket"
    return None


def _find_shared_network(scope: Scope, held: api.ServiceSpec | None) -> Iterator[RefusedError]:
    is_required = scope.grants and all(grant.limits.private_network for grant in scope.grants)
    shared = _shared_network(scope.service) if is_required else None
    if shared and not (held and _shared_network(held) in (shared, _NODE_NETWORK)):
        yield scope.refuse(shared[0], f"{shared[1]}, or the admin role")


def _memory(spec: api.ServiceSpec) -> dict[str, float]:
    """Return the bytes that each setting gives a task, by its flag."""
    resources, setup = spec.task.resources, options.of_service(spec).artifact_setup_memory
    swap = resources.swap_bytes.value
    return {
        "--limit-memory": _limit(resources.limits.memory_bytes),
        "--reserve-memory": resources.reservations.memory_bytes,
        "--memory-swap": swap and _limit(swap),
        "--artifact-setup-memory": 0 if setup is None else _limit(setup),
    }


def _cpu(spec: api.ServiceSpec) -> dict[str, float]:
    """Return the nano CPUs that each setting gives a task, by its flag."""
    resources, setup = spec.task.resources, options.of_service(spec).artifact_setup_cpus
    return {
        "--limit-cpu": _limit(resources.limits.nano_cpus),
        "--reserve-cpu": resources.reservations.nano_cpus,
        "--artifact-setup-cpus": 0 if setup is None else _limit(round(setup * _NANO)),
    }


def _limit(amount: int) -> float:
    return amount if amount > 0 else math.inf


def _find_excess(scope: Scope, held: api.ServiceSpec | None) -> Iterator[RefusedError]:
    for cap, measure, describe, grant_flag in (
        (grants.max_memory(scope.grants), _memory, grants.format_memory, "--max-memory"),
        (grants.max_cpu(scope.grants), _cpu, grants.format_cpu, "--max-cpu"),
    ):
        for flag, amount in measure(scope.service).items() if cap else ():
            if amount < 0 or amount > max(cap, measure(held)[flag] if held else 0):
                setting = f"{flag} {'unlimited' if amount == math.inf else describe(int(amount))}"
                missing = f"at most {describe(cap)}, or a grant with a higher {grant_flag}"
                yield scope.refuse(setting, missing)
