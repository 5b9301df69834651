"""Compaction and defragmentation, which keep etcd's database below its quota.

The database file only shrinks when it is defragmented, and the member is unavailable meanwhile.
Each manager defragments its own member when half of the file is free, using a lock key so that only
one does so at a time. The Raft leader has a higher threshold, so followers go first.

Near the quota, the leading manager compacts old revisions. It keeps those since its last poll, so
that followers need not reload the store. The remainder is live data, whose growth the store limits
(see swarmd.store.quota).

If a member still reaches the quota, it raises an alarm and etcd rejects all writes. All old
revisions are then compacted, every manager defragments, and the Raft leader's manager clears the
alarm.
"""

from random import Random
from typing import Final

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient
from swarmd.store.quota import QuotaLevel, QuotaUsage, backend_quota_bytes

log = get_logger(__name__)
_POLL_SECONDS: Final = (1.0, 2.0)
_MIN_DEFRAG_BYTES: Final = 64 << 20
_DEFRAG_RATIO: Final = 2.0  # file size divided by the bytes in use
_LEADER_DEFRAG_RATIO: Final = 2.5
_FULL_DEFRAG_RATIO: Final = 1.1
_COOLDOWN_SECONDS: Final = 60.0
_LEADER_WAIT_POLLS: Final = 4
_COMPACTION_STEP: Final = 0.01  # growth between compactions, as a fraction of the quota
_DEFRAG_TIMEOUT_SECONDS: Final = 120
_LOCK_KEY: Final = b"upkeep"
_FLUSH_KEY: Final = b"nudge"


def should_defragment(size: int, in_use: int, quota: int, *, is_leader: bool) -> bool:
    """Return whether to defragment a file of `size` bytes, of which `in_use` hold data."""
    if size >= quota:
        return size > _FULL_DEFRAG_RATIO * in_use
    return (
        size >= _MIN_DEFRAG_BYTES
        and size > (_LEADER_DEFRAG_RATIO if is_leader else _DEFRAG_RATIO) * in_use
    )


def should_compact(usage: QuotaUsage, baseline: int, *, has_writes: bool) -> bool:
    """Return whether to compact. `baseline` bytes were in use after the last compaction.

    Near the quota, any write triggers a compaction, so that deletions free space quickly.
    """
    near_quota = usage.level is not QuotaLevel.OK
    return (
        usage.needs_compaction
        and has_writes
        and (near_quota or usage.used > baseline + _COMPACTION_STEP * usage.quota)
    )


class EtcdMaintenance:
    """A component on every manager that maintains the local etcd member."""

    def __init__(
        self, store: Store, client: EtcdClient, quota: int, clock: Clock, rng: Random
    ) -> None:
        self._store = store
        self._client = client
        self._clock = clock
        self._rng = rng
        self._quota = quota
        self._last_revision = 0  # at the last poll
        self._last_used = quota  # bytes in use at the last poll
        self._last_estimate = 0  # the store's usage after the last poll
        self._compacted = 0  # the revision of the last compaction
        self._baseline = 0  # bytes in use after the last compaction
        self._cooldown_until = 0.0
        self._waited = 0  # consecutive polls at which defragmentation was due
        self._logged_level = QuotaLevel.OK
        self._alarm = False

    async def run(self) -> None:
        self._store.quota_usage = QuotaUsage(quota=self._quota)
        while True:
            try:
                await self._poll()
            except SwarmError as error:
                log.info("cannot check etcd's database size", extra=fields(reason=error))
            await self._clock.sleep(self._rng.uniform(*_POLL_SECONDS))

    async def _poll(self) -> None:
        status = await self._client.status()
        alarm = any("NOSPACE" in error for error in status.errors)
        self._log_alarm(alarm)
        is_leader = status.leader == status.header.member_id
        if alarm and is_leader:  # the Raft leader acts, as no manager can be elected now
            await self._recover_from_alarm(status)
        elif not alarm and self._store.is_writable:
            await self._compact_if_needed(status)
        self._update_usage(status.dbSizeInUse)
        self._last_revision = status.header.revision
        size, used = status.dbSize, status.dbSizeInUse
        cooling_down = self._clock.monotonic() < self._cooldown_until and not alarm
        if cooling_down or not should_defragment(size, used, self._quota, is_leader=is_leader):
            self._waited = 0
        else:
            self._waited += 1
            await self._coordinate_defrag(size, alarm=alarm)

    def _log_alarm(self, alarm: bool) -> None:
        if alarm and not self._alarm:
            log.warning("etcd quota exceeded and writes are rejected: compacting")
        elif self._alarm and not alarm:
            log.info("etcd accepts writes again")
        self._alarm = alarm

    def _update_usage(self, used: int) -> None:
        """Update the quota usage.

        etcd reports both writes and freed space with a delay. The writes since the last poll are
        therefore added to its figure, and unexpected growth only counts on the second poll.
        """
        estimate = self._store.quota_usage.used
        written = estimate - self._last_estimate
        confirmed = min(used + written, max(estimate, self._last_used))
        self._last_used, self._last_estimate = used, confirmed
        usage = self._store.quota_usage = self._store.quota_usage.with_used(confirmed)
        if usage.level and usage.level is not self._logged_level:
            log.warning(usage.message)
        elif self._logged_level and not usage.level:
            log.info("the store has free space again", extra=fields(used=used, quota=self._quota))
        self._logged_level = usage.level

    async def _compact_if_needed(self, status: etcd.StatusResponse) -> None:
        """Compact the revisions from before the last poll, if needed."""
        self._baseline = min(self._baseline, status.dbSizeInUse)
        usage = self._store.quota_usage.with_used(status.dbSizeInUse)
        if should_compact(usage, self._baseline, has_writes=self._last_revision > self._compacted):
            self._compacted = self._last_revision
            await self._compact(self._last_revision)
            await self._flush_freed_pages()
            self._baseline = (await self._client.status()).dbSizeInUse

    async def _flush_freed_pages(self) -> None:
        """Write a dummy key, because etcd only reports freed space after further writes."""
        put = etcd.PutRequest(key=_FLUSH_KEY, value=b"")
        await self._client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=put)]))

    async def _compact(self, revision: int) -> None:
        try:
            await self._client.compact(revision)
        except SwarmError as error:  # usually because the revision is already compacted
            log.debug("cannot compact etcd yet", extra=fields(reason=error))

    async def _coordinate_defrag(self, size: int, *, alarm: bool) -> None:
        """Defragment under a lock, except during an alarm, when the lock cannot be written.

        The leading manager would lose its lease while its member is unavailable. It therefore waits
        for the others and resigns first.
        """
        if alarm:
            await self._defragment(size)
            return
        if self._store.is_writable and await self._has_peers():
            if self._waited >= _LEADER_WAIT_POLLS:
                log.info("handing over leadership to defragment etcd's database")
                await self._store.step_down()
            return
        lease = await self._client.grant(_DEFRAG_TIMEOUT_SECONDS)
        try:
            acquire = etcd.PutRequest(key=_LOCK_KEY, value=b"", lease=lease)
            unlocked = etcd.Compare(
                result=etcd.Compare.EQUAL,
                target=etcd.Compare.CREATE,
                key=_LOCK_KEY,
                create_revision=0,
            )
            request = etcd.TxnRequest(
                compare=[unlocked], success=[etcd.RequestOp(request_put=acquire)]
            )
            if (await self._client.txn(request)).succeeded:
                await self._defragment(size)
        finally:
            await self._client.revoke(lease)

    async def _has_peers(self) -> bool:
        request = etcd.MemberListRequest()
        response = await self._client.call(self._client.cluster.MemberList, request)
        return len(response.members) > 1

    async def _defragment(self, size: int) -> None:
        start = self._clock.monotonic()
        client = self._client
        request = etcd.DefragmentRequest()
        await client.call(
            client.maintenance.Defragment, request, timeout_seconds=_DEFRAG_TIMEOUT_SECONDS
        )
        elapsed = round(self._clock.monotonic() - start, 2)
        self._cooldown_until = self._clock.monotonic() + _COOLDOWN_SECONDS
        log.info("defragmented etcd's database", extra=fields(bytes_before=size, seconds=elapsed))

    async def _recover_from_alarm(self, status: etcd.StatusResponse) -> None:
        """Compact all revisions, and clear the alarm once the local member is below the quota.

        A member that is still over the quota raises the alarm again.
        """
        await self._compact(status.header.revision)
        if status.dbSize >= backend_quota_bytes(self._quota):
            return
        client = self._client
        query = etcd.AlarmRequest(action=etcd.AlarmRequest.GET, alarm=etcd.NOSPACE)
        for alarm in (await client.call(client.maintenance.Alarm, query)).alarms:
            request = etcd.AlarmRequest(
                action=etcd.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm
            )
            await client.call(client.maintenance.Alarm, request)
