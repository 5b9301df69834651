"""Mount the volumes assigned to this node, and release them when they are unassigned."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Final, Self

from swarmd import api
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnavailableError
from swarmd.features.csi import convert
from swarmd.features.csi.driver import Drivers
from workers.agent.executors import MountedVolume
from workers.agent.executors.errors import TemporaryError
from workers.agent.session.assignments import VolumeChanges
from workers.agent.session.volume_reports import VolumeReports
from workers.agent.tasks.csi import records
from workers.agent.tasks.csi.node_plugin import NodePlugin
from workers.common.reconcile import Failures

log = get_logger(__name__)

_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 600.0
_UNAVAILABLE_RETRY_SECONDS: Final = 10.0  # Retrying an unreachable plugin is cheap.
_POLL_SECONDS: Final = 1.0  # How often to check whether an unassigned volume is still in use.


@dataclass(slots=True, eq=False)
class _Volume:
    assignment: api.VolumeAssignment
    assigned: bool | None  # None if loaded from disk and not yet confirmed.
    may_be_mounted: bool = False  # True once a record is on disk.
    is_published: bool = False
    error: str = ""
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class VolumeSet:
    """The volumes mounted under `directory`, each managed by its own asyncio task."""

    def __init__(
        self,
        drivers: Drivers,
        directory: Path,
        clock: Clock,
        rng: Random,
    ) -> None:
        self.reports = VolumeReports(clock, rng)
        self._plugins = {
            driver.name: NodePlugin(driver, directory / driver.name) for driver in drivers
        }
        self._drivers = drivers
        self._records = directory / "volumes"
        self._clock = clock
        self._rng = rng
        self._volumes: dict[str, _Volume] = {}
        self._unavailable: set[str] = set()  # Plugins already logged as unavailable.
        self._group: asyncio.TaskGroup | None = None
        self._in_use: Callable[[str], bool] = lambda _: False
        self._on_change: Callable[[str], None] = lambda _: None
        self._secret: Callable[[str], api.Secret | None] = lambda _: None

    async def __aenter__(self) -> Self:
        """Load earlier agents' records. Their volumes stay as is until a session starts."""
        for volume in await asyncio.to_thread(records.load, self._records):
            self._volumes[volume.id] = _Volume(volume, assigned=None, may_be_mounted=True)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._drivers.close()

    def start(
        self,
        group: asyncio.TaskGroup,
        *,
        in_use: Callable[[str], bool],
        on_change: Callable[[str], None],
        secret: Callable[[str], api.Secret | None],
    ) -> None:
        """Start managing volumes in the task group.

        `in_use` returns whether a local task still uses a volume. `on_change` is called when a
        volume is mounted or an operation on it fails. `secret` looks up an assigned secret.
        """
        self._group, self._in_use, self._on_change, self._secret = group, in_use, on_change, secret
        for volume in self._volumes.values():
            group.create_task(self._manage(volume))

    def apply(self, changes: VolumeChanges) -> None:
        """Apply assignment changes. A complete set unassigns every volume it does not list."""
        for volume in changes.changed.values():
            self._set_assigned(volume, assigned=True)
        for volume in changes.removed.values():
            self._set_assigned(volume, assigned=False)
        listed = changes.changed.keys() | changes.removed.keys()
        for volume_id in self._volumes.keys() - listed if changes.complete else ():
            self._set_assigned(self._volumes[volume_id].assignment, assigned=False)

    def for_task(self, task: api.Task) -> list[MountedVolume]:
        """Return the task's volumes in mount order. Raise TemporaryError if any is unmounted."""
        return [self._get_mounted(attachment) for attachment in task.volumes]

    async def describe(self, description: api.NodeDescription) -> None:
        """Add the reachable plugins to the node description."""
        infos = await asyncio.gather(*(self._info(plugin) for plugin in self._plugins.values()))
        description.csi_info.extend(info for info in infos if info is not None)

    def _set_assigned(self, assignment: api.VolumeAssignment, *, assigned: bool) -> None:
        volume = self._volumes.get(assignment.id)
        if volume is not None:
            volume.assignment, volume.assigned = assignment, assigned
            volume.changed.set()
        elif assigned:
            assert self._group is not None, "start() has not been called"
            self._volumes[assignment.id] = volume = _Volume(assignment, assigned=True)
            self._group.create_task(self._manage(volume))
        else:
            self.reports.add(assignment.id)  # Without a record, it was never mounted here.

    async def _manage(self, volume: _Volume) -> None:
        """Run until this node has released the volume."""
        backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        volume_id = volume.assignment.id
        with Failures(f"mount or unmount volume {volume_id}", self._clock) as failures:
            while volume_id in self._volumes:
                volume.changed.clear()
                try:
                    await self._reconcile(volume)
                except (SwarmError, OSError) as error:
                    delay = backoff.next()
                    if isinstance(error, UnavailableError):
                        delay = min(delay, _UNAVAILABLE_RETRY_SECONDS)
                    volume.error = str(error)
                    failures.add(error)
                    self._on_change(volume_id)
                    await wait_event(volume.changed, self._clock, delay)
                else:
                    backoff.reset()
                    failures.clear()
                    if volume_id in self._volumes:
                        awaits_release = volume.assigned is False
                        await wait_event(
                            volume.changed, self._clock, _POLL_SECONDS if awaits_release else None
                        )

    async def _reconcile(self, volume: _Volume) -> None:
        if volume.assigned and not volume.is_published:
            await self._publish(volume)
        elif volume.assigned is False and not self._in_use(volume.assignment.id):
            await self._unpublish(volume)

    async def _publish(self, volume: _Volume) -> None:
        assignment = volume.assignment
        plugin = self._plugin(assignment)
        secrets = convert.resolve_secrets(assignment.secrets, self._secret)
        self.reports.drop(assignment.id)
        await asyncio.to_thread(records.save, self._records, assignment)
        volume.may_be_mounted = True
        await plugin.publish(assignment, secrets)
        volume.is_published, volume.error = True, ""
        log.info("volume mounted", extra=fields(volume=assignment.id, plugin=plugin.name))
        self._on_change(assignment.id)

    async def _unpublish(self, volume: _Volume) -> None:
        assignment = volume.assignment
        volume.is_published = False
        if volume.may_be_mounted:
            await self._plugin(assignment).unpublish(assignment)
            log.info("volume unmounted", extra=fields(volume=assignment.id))
        if volume.assigned:
            return  # Reassigned while it was being unmounted.
        await asyncio.to_thread(records.delete, self._records, assignment.id)
        if not volume.assigned:
            del self._volumes[assignment.id]
            self.reports.add(assignment.id)

    def _plugin(self, assignment: api.VolumeAssignment) -> NodePlugin:
        name = self._drivers.get(assignment.driver.name).name
        return self._plugins[name]

    def _get_mounted(self, attachment: api.VolumeAttachment) -> MountedVolume:
        volume = self._volumes.get(attachment.id)
        if volume is None or not volume.assigned:
            raise _not_ready_error(attachment, "is not published to this node yet")
        if not volume.is_published:
            raise _not_ready_error(attachment, volume.error or "is being mounted")
        path = self._plugin(volume.assignment).path(attachment.id)
        return MountedVolume(str(path), is_block=volume.assignment.access_mode.HasField("block"))

    async def _info(self, plugin: NodePlugin) -> api.NodeCSIInfo | None:
        try:
            info = await plugin.info()
        except SwarmError as error:
            if plugin.name not in self._unavailable:
                log.warning("CSI plugin is not available on this node", extra=fields(reason=error))
            self._unavailable.add(plugin.name)
            return None
        self._unavailable.discard(plugin.name)
        return info


def tasks_using(tasks: Iterable[api.Task], volume_id: str) -> list[api.Task]:
    """Return the tasks that use the volume."""
    return [
        task for task in tasks if any(attachment.id == volume_id for attachment in task.volumes)
    ]


def _not_ready_error(attachment: api.VolumeAttachment, reason: str) -> TemporaryError:
    return TemporaryError(f"volume {attachment.source}: {reason}")
