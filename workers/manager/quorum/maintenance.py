"""Keeps etcd's database below its quota: measures it, compacts and defragments.

etcd's file never shrinks by itself, only when it is defragmented, and etcd answers nothing
meanwhile. So each manager defragments its own etcd when half of the file is free, and a lock key
lets one do it at a time. The raft leader waits until more is free, so that the others come first.

As room gets scarce, the managers' leader compacts: it drops old revisions. Those since its last
look stay, so that no follower has to read everything again. What is still in use then is live
data, and the store refuses to let it grow (swarmd.store.quota).

If a member's file reaches the quota all the same, it raises an alarm, and etcd refuses all writes.
Then all old revisions are dropped, every manager defragments, and the one whose member leads the
raft clears the alarm.
"""

from random import Random
from typing import Final

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.clock import Clock
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient
from swarmd.store.quota import QuotaLevel, QuotaUsage, backend_quota_bytes

log = get_logger(__name__)
_LOOK_SECONDS: Final = (1.0, 2.0)
_LEAST_BYTES: Final = 64 << 20
_AIR: Final = 2.0  # the file, as a multiple of what is in it
_AIR_OF_LEADER: Final = 2.5
_AIR_WHERE_FULL: Final = 1.1
_REST_SECONDS: Final = 60.0
_LOOKS_OF_LEADER: Final = 4
_STEP: Final = 0.01  # of the quota: compact again once this much more is in use
_SECONDS: Final = 120
_TURN: Final = b"upkeep"
_NUDGE: Final = b"nudge"


def should_defragment(size: int, in_use: int, quota: int, *, is_leader: bool) -> bool:
    """Whether to defragment a file of `size` bytes with `in_use` in use (pure)."""
    if size >= quota:
        return size > _AIR_WHERE_FULL * in_use
    return size >= _LEAST_BYTES and size > (_AIR_OF_LEADER if is_leader else _AIR) * in_use


def should_compact(room: QuotaUsage, left: int, *, has_writes: bool) -> bool:
    """Whether to compact; `left` bytes were in use after the last compaction (pure).

    `news`: something was written since. Where room is scarce, each removal is to count soon.
    """
    scarce = room.level is not QuotaLevel.OK
    return (
        room.needs_compaction and has_writes and (scarce or room.used > left + _STEP * room.quota)
    )


class EtcdMaintenance:
    """Looks after one manager's etcd; `store` tells whether this manager leads."""

    def __init__(
        self, store: Store, client: EtcdClient, quota: int, clock: Clock, rng: Random
    ) -> None:
        self._store = store
        self._client = client
        self._clock = clock
        self._random = rng
        self._quota = quota
        self._seen = 0  # etcd's revision at the last look
        self._used = quota  # bytes in use then
        self._compacted = 0  # the revision of the last compaction
        self._left = 0  # bytes in use after that
        self._rests_until = 0.0
        self._waited = 0  # looks at which defragmentation was due
        self._told = QuotaLevel.OK
        self._alarm = False

    async def run(self) -> None:
        self._store.quota_usage = QuotaUsage(quota=self._quota)
        while True:
            try:
                await self._look()
            except SwarmError as error:
                log.info("cannot check etcd's database size", extra=fields(reason=error))
            await self._clock.sleep(self._random.uniform(*_LOOK_SECONDS))

    async def _look(self) -> None:
        status = await self._client.status()
        alarm = any("NOSPACE" in one for one in status.errors)
        self._say_alarm(alarm)
        leads = status.leader == status.header.member_id
        if alarm and leads:  # of the raft: in an alarm nobody can become the managers' leader
            await self._mend(status)
        elif not alarm and self._store.is_writable:
            await self._compact_where_due(status)
        self._measured(status.dbSizeInUse)
        self._seen = status.header.revision
        size, used = status.dbSize, status.dbSizeInUse
        rests = self._clock.monotonic() < self._rests_until and not alarm
        if rests or not should_defragment(size, used, self._quota, is_leader=leads):
            self._waited = 0
        else:
            self._waited += 1
            await self._in_turn(size, alarm=alarm)

    def _say_alarm(self, alarm: bool) -> None:
        if alarm and not self._alarm:
            log.warning("etcd's quota is used up and it refuses writes: compacting")
        elif self._alarm and not alarm:
            log.info("etcd accepts writes again")
        self._alarm = alarm

    def _measured(self, used: int) -> None:
        """More than was written is believed at the second look: etcd frees room a bit later."""
        believed = min(used, max(self._store.quota_usage.used, self._used))
        self._used = used
        now = self._store.quota_usage = self._store.quota_usage.with_used(believed)
        if now.level and now.level is not self._told:
            log.warning(now.message)
        elif self._told and not now.level:
            log.info("the store has room again", extra=fields(used=used, quota=self._quota))
        self._told = now.level

    async def _compact_where_due(self, status: etcd.StatusResponse) -> None:
        """Drop the revisions from before the last look, if that is due."""
        self._left = min(self._left, status.dbSizeInUse)
        room = self._store.quota_usage.with_used(status.dbSizeInUse)
        if should_compact(room, self._left, has_writes=self._seen > self._compacted):
            self._compacted = self._seen
            await self._compact(self._seen)
            await self._nudge()
            self._left = (await self._client.status()).dbSizeInUse

    async def _nudge(self) -> None:
        """Write something: only with the writes after it does etcd count as free what it freed."""
        nothing = etcd.PutRequest(key=_NUDGE, value=b"")
        await self._client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=nothing)]))

    async def _compact(self, revision: int) -> None:
        try:
            await self._client.compact(revision)
        except SwarmError as error:  # it was done already, as a rule
            log.debug("cannot compact etcd yet", extra=fields(reason=error))

    async def _in_turn(self, size: int, *, alarm: bool) -> None:
        """Defragment, one manager at a time; during an alarm etcd takes no lock key.

        etcd answers nothing meanwhile, so the managers' leader would lose its lease: it waits until
        the others are done, and hands over first.
        """
        if alarm:
            await self._defragment(size)
            return
        if self._store.is_writable and await self._has_others():
            if self._waited >= _LOOKS_OF_LEADER:
                log.info("handing over leadership to defragment etcd's database")
                self._store.lease.step_down()
            return
        lease = await self._client.grant(_SECONDS)
        try:
            mine = etcd.PutRequest(key=_TURN, value=b"", lease=lease)
            vacant = etcd.Compare(
                result=etcd.Compare.EQUAL,
                target=etcd.Compare.CREATE,
                key=_TURN,
                create_revision=0,
            )
            request = etcd.TxnRequest(compare=[vacant], success=[etcd.RequestOp(request_put=mine)])
            if (await self._client.txn(request)).succeeded:
                await self._defragment(size)
        finally:
            await self._client.revoke(lease)

    async def _has_others(self) -> bool:
        request = etcd.MemberListRequest()
        found = await self._client.call(self._client.cluster.MemberList, request)
        return len(found.members) > 1

    async def _defragment(self, size: int) -> None:
        began = self._clock.monotonic()
        client = self._client
        request = etcd.DefragmentRequest()
        await client.call(client.maintenance.Defragment, request, timeout_seconds=_SECONDS)
        spent = round(self._clock.monotonic() - began, 2)
        self._rests_until = self._clock.monotonic() + _REST_SECONDS
        log.info("defragmented etcd's database", extra=fields(bytes_before=size, seconds=spent))

    async def _mend(self, status: etcd.StatusResponse) -> None:
        """Compact everything, and clear the alarm once there is room here.

        Another member that has no room yet raises the alarm again.
        """
        await self._compact(status.header.revision)
        if status.dbSize >= backend_quota_bytes(self._quota):
            return
        client = self._client
        ask = etcd.AlarmRequest(action=etcd.AlarmRequest.GET, alarm=etcd.NOSPACE)
        for one in (await client.call(client.maintenance.Alarm, ask)).alarms:
            request = etcd.AlarmRequest(
                action=etcd.AlarmRequest.DEACTIVATE, memberID=one.memberID, alarm=one.alarm
            )
            await client.call(client.maintenance.Alarm, request)
