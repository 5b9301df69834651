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
from workers.manager.gc.old_versions import OldVersions
from workers.manager.gc.reaper import Reaper
from workers.manager.ipam.address_pool import AddressBook
from workers.manager.journal.journal import Journal
from workers.manager.key_manager import KeyManager
from workers.manager.leadership import Component
from workers.manager.orchestrators.orchestrator import Orchestrator
from workers.manager.scheduler.scheduler import Scheduler


def leader_components(
    store: Store,
    clock: Clock,
    random: Random,
    *served: Component,
    csi_plugins: Sequence[str] = (),
) -> Sequence[Component]:
    """Every loop that the leader runs; `served` are the components made elsewhere.

    `csi_plugins` are this manager's own, from --csi-plugin.
    """
    addresses = AddressBook()
    return (
        *served,
        Journal(store, clock, random),
        KeyManager(store, clock, random),
        RootRotation(store, clock, random),
        Allocator(store, clock, random, addresses),
        Scheduler(store, clock, random, addresses),
        Reaper(store, clock, random),
        OldVersions(store, clock, random),
        ConstraintEnforcer(store, clock, random),
        VolumeEnforcer(store, clock, random),
        VolumeManager(store, Drivers(csi_plugins), clock, random),
        Orchestrator(store, clock, random),
    )
