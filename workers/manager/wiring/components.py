"""The components that run on the leader, in start order.

Components that also serve calls (servicers.py) or maintain the quorum (quorum/modes.py) are created
elsewhere and passed in.
"""

from collections.abc import Sequence
from random import Random

from swarmd.common.clock import Clock
from swarmd.features.csi.driver import Drivers
from swarmd.store import Store
from workers.manager.allocator.allocator import Allocator
from workers.manager.common.ipam.address_pool import AddressPool
from workers.manager.features.csi.volume_manager import VolumeManager
from workers.manager.features.maintenance.auto_rebalance import AutoRebalance
from workers.manager.features.old_versions import VersionCollector
from workers.manager.membership.ca.rotation import RootRotation
from workers.manager.membership.key_manager import KeyManager
from workers.manager.membership.leadership import Component
from workers.manager.orchestrators.enforcers.constraint_enforcer import ConstraintEnforcer
from workers.manager.orchestrators.enforcers.volume_enforcer import VolumeEnforcer
from workers.manager.orchestrators.orchestrator import Orchestrator
from workers.manager.orchestrators.reaper import Reaper
from workers.manager.reports.journal.journal import Journal
from workers.manager.scheduler.scheduler import Scheduler


def leader_components(
    store: Store,
    clock: Clock,
    rng: Random,
    *extra: Component,
    csi_plugins: Sequence[str] = (),
) -> Sequence[Component]:
    """Create the leader's components, preceded by `extra`.

    `csi_plugins` holds this manager's --csi-plugin values.
    """
    addresses = AddressPool()
    return (
        *extra,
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
        AutoRebalance(store, clock, rng),
    )
