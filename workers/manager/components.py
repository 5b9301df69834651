"""The leader's components, in start order. A new one gets a line here.

Two kinds are made elsewhere and join the list: those that also answer calls (listeners.py), and
those that keep the quorum (quorum/part.py).
"""

from collections.abc import Sequence
from random import Random

from swarmd.clock import Clock
from swarmd.csi.driver import Drivers
from swarmd.store import Store
from workers.manager.allocator.allocator import Allocator
from workers.manager.ca.rotation import RootRotation
from workers.manager.csi.volume_manager import VolumeManager
from workers.manager.enforcers.constraint_enforcer import ConstraintEnforcer
from workers.manager.enforcers.volume_enforcer import VolumeEnforcer
from workers.manager.gc.old_versions import VersionCollector
from workers.manager.gc.reaper import Reaper
from workers.manager.ipam.address_pool import AddressPool
from workers.manager.journal.journal import Journal
from workers.manager.key_manager import KeyManager
from workers.manager.leadership import Component
from workers.manager.orchestrators.orchestrator import Orchestrator
from workers.manager.scheduler.scheduler import Scheduler


def leader_components(
    store: Store,
    clock: Clock,
    rng: Random,
    *served: Component,
    csi_plugins: Sequence[str] = (),
) -> Sequence[Component]:
    """Every loop that the leader runs; `served` are the components made elsewhere.

    `csi_plugins` are this manager's own, from --csi-plugin.
    """
    addresses = AddressPool()
    return (
        *served,
        Journal(store, clock, rng),
        KeyManager(store, clock, rng),
        RootRotation(store, clock, rng),
        Allocator(store, clock, rng, addresses),
        Scheduler(store, clock, rng, addresses),
        Reaper(store, clock, rng),
        VersionCollector(store, clock, rng),
        ConstraintEnforcer(store, clock, rng),
        VolumeEnforcer(store, clock, rng),
        VolumeManager(store, Drivers(csi_plugins), clock, rng),
        Orchestrator(store, clock, rng),
    )
