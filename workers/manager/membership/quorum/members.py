"""Management of etcd's membership, which mirrors the manager nodes.

A member's only peer URL is unix://<node ID>:0. New members join as learners, which cannot affect
the quorum if they fail, and are promoted once they have caught up.
"""

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import FailedPreconditionError, NotLeaderError, SwarmError, UnavailableError
from swarmd.store import Lease, Store, by
from swarmd.store.etcd import EtcdClient
from swarmd.store.etcd.shared_keys import SharedKeys
from workers.manager.membership.addresses import accepts_connections

log = get_logger(__name__)
_POLL_SECONDS: Final = 0.5
_TRANSFER_DELAY_SECONDS: Final = 3.0
_HANDOVER_SECONDS: Final = 3.0
# A learner may block other joins for this long, plus the time to copy the store over a slow link.
_LEARNER_TIMEOUT_SECONDS: Final = 30.0
_MIN_BYTES_PER_SECOND: Final = 8 << 20
_PREFIX: Final = "unix://"
_SUFFIX: Final = ":0"


@dataclass(frozen=True, slots=True)
class Member:
    """An etcd member and the node that runs it."""

    node_id: str
    member_id: int
    is_learner: bool


def peer_url(node_id: str) -> str:
    return f"{_PREFIX}{node_id}{_SUFFIX}"


class Membership:
    """A client for etcd's membership API. Calls raise UnavailableError without a quorum.

    Unlike writes, these calls are not fenced by etcd. The lease is therefore checked immediately
    before each change, so a leader that was paused for too long gets NotLeaderError.
    """

    def __init__(self, client: EtcdClient, lease: Lease, clock: Clock) -> None:
        self._client = client
        self._lease = lease
        self._clock = clock
        self._blocking_learner = (0, 0.0)  # member ID, and when it first blocked a join
        self._applied_index: float = math.inf  # at the time of the last listing

    async def members(self) -> Mapping[str, Member]:
        """Return the members by node ID.

        This requires a quorum because etcd's list can otherwise be stale or incomplete. A removed
        member replays its log at every start and may not list any members yet.
        """
        if not (await self._client.status()).leader:
            raise self._no_quorum_error()
        return await self._list_members()

    async def last_members(self) -> Mapping[str, Member]:
        """Return the members, or the last known members if the quorum has been lost.

        A forced removal can itself break the quorum. The list is still valid then, unless etcd has
        applied less of its log than at the last call.
        """
        status = await self._client.status()
        if not status.leader and status.raftAppliedIndex < self._applied_index:
            raise self._no_quorum_error()
        self._applied_index = status.raftAppliedIndex
        return await self._list_members()

    def _no_quorum_error(self) -> UnavailableError:
        return UnavailableError("this host's etcd has no quorum: try again")

    async def _list_members(self) -> Mapping[str, Member]:
        response = await self._client.call(
            self._client.cluster.MemberList, etcd.MemberListRequest()
        )
        members = [_parse_member(member) for member in response.members]
        return {member.node_id: member for member in members}

    async def add(self, node_id: str, unreachable: Collection[str] = ()) -> Mapping[str, Member]:
        """Add the node as a new learner and return all members.

        etcd allows one learner at a time. An existing learner that is unreachable or stalled is
        removed and must rejoin. Otherwise, UnavailableError is raised until it has been promoted.
        """
        members = await self.members()
        status = await self._client.status()
        timeout = _LEARNER_TIMEOUT_SECONDS + status.dbSize / _MIN_BYTES_PER_SECOND
        for learner in [
            member for member in members.values() if member.is_learner and member.node_id != node_id
        ]:
            waited = self._time_blocked_by(learner)
            if learner.node_id not in unreachable and waited < timeout:
                raise UnavailableError(
                    f"manager {learner.node_id} is still joining: try again (if it is stuck, run"
                    f" `swarmctl node demote {learner.node_id}`)"
                )
            log.warning(
                "a joining manager is stalled: letting another one join first",
                extra=fields(node=learner.node_id, waited=round(waited)),
            )
            await self.remove(learner)
        if node_id in members:  # a member that has lost its log must get a new member ID
            await self.remove(members[node_id])
        await self._prepare_change()
        request = etcd.MemberAddRequest(peerURLs=[peer_url(node_id)], isLearner=True)
        response = await self._client.call(self._client.cluster.MemberAdd, request)
        log.info("a manager is joining the quorum", extra=fields(node=node_id))
        return {member.node_id: member for member in map(_parse_member, response.members)}

    def _time_blocked_by(self, learner: Member) -> float:
        """Return the number of seconds that this learner has been blocking other joins."""
        now = self._clock.monotonic()
        if self._blocking_learner[0] != learner.member_id:
            self._blocking_learner = learner.member_id, now
        return now - self._blocking_learner[1]

    async def promote(self, member: Member) -> bool:
        """Promote a learner to a voter. Returns False if it has not caught up yet."""
        self._check_leader()
        request = etcd.MemberPromoteRequest(ID=member.member_id)
        try:
            await self._client.call(self._client.cluster.MemberPromote, request)
        except SwarmError as error:
            log.debug(
                "a joining manager is still catching up",
                extra=fields(node=member.node_id, reason=error),
            )
            return False
        log.info("a manager is now a voting member", extra=fields(node=member.node_id))
        return True

    async def remove(self, member: Member) -> None:
        await self._prepare_change()
        request = etcd.MemberRemoveRequest(ID=member.member_id)
        await self._client.call(self._client.cluster.MemberRemove, request)
        log.info("a manager left the quorum", extra=fields(node=member.node_id))

    async def _prepare_change(self) -> None:
        """Wait until Raft has finished the previous change, and check the lease.

        etcd can acknowledge a change before Raft counts it as applied, and silently drops the next
        one until then. A linearizable read of any key completes only afterwards.
        """
        await self._client.get(b"members")
        self._check_leader()

    def _check_leader(self) -> None:
        if not self._lease.held:
            raise NotLeaderError

    async def transfer_raft_leadership(self, others: Mapping[str, str]) -> None:
        """Transfer Raft leadership to one of `others` if the local member has it.

        Losing a host that leads both Raft and the managers causes two consecutive elections.
        `others` maps node IDs to addresses. These are checked first, because a transfer to a dead
        member blocks writes for an election timeout.
        """
        status = await self._client.status()
        if status.leader != status.header.member_id:
            return
        voters = [member for member in (await self.members()).values() if not member.is_learner]
        for member in voters:
            if member.node_id in others and await accepts_connections(others[member.node_id]):
                request = etcd.MoveLeaderRequest(targetID=member.member_id)
                await self._client.call(self._client.maintenance.MoveLeader, request)
                return

    async def wait_for_handover(self, node_id: str) -> None:
        """Wait until the node is not the Raft leader."""
        member = (await self._list_members()).get(node_id)
        deadline = self._clock.monotonic() + _HANDOVER_SECONDS
        while member is not None and self._clock.monotonic() < deadline:
            if (await self._client.status()).leader != member.member_id:
                return
            await self._clock.sleep(_POLL_SECONDS)


def _find_successors(store: Store, own_id: str) -> dict[str, str]:
    """Return the addresses of the other managers that are reachable and are not being demoted."""
    return {
        node.id: node.manager_status.addr
        for node in store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        if node.manager_status.reachability == api.RaftMemberStatus.Reachability.REACHABLE
        and node.spec.desired_role == api.NodeRole.MANAGER
        and node.id != own_id
    }


class RaftHandover:
    """The component that gives up Raft leadership if this manager is being demoted.

    Only the Raft leader can transfer its leadership. Removing it instead causes an election, during
    which the leading manager can lose its lease.
    """

    def __init__(self, store: Store, membership: Membership, own_id: str, clock: Clock) -> None:
        self._store = store
        self._membership = membership
        self._own_id = own_id
        self._clock = clock

    async def run(self) -> None:
        while True:
            await self._clock.sleep(_POLL_SECONDS)
            node = self._store.view().nodes.get(self._own_id)
            if node is None or node.spec.desired_role == api.NodeRole.MANAGER:
                continue
            try:
                successors = _find_successors(self._store, self._own_id)
                await self._membership.transfer_raft_leadership(successors)
            except SwarmError as error:  # etcd also stops once this member has been removed
                log.debug("failed to transfer Raft leadership", extra=fields(reason=error))


def check_removable(members: Mapping[str, Member], node_id: str, reachable: set[str]) -> None:
    """Raise FailedPreconditionError if removing the member would break the quorum."""
    voters = {member.node_id for member in members.values() if not member.is_learner}
    if node_id not in voters:
        return
    remaining = voters - {node_id}
    if not remaining:
        raise FailedPreconditionError("attempting to demote the last manager of the swarm")
    alive = len(remaining & reachable)
    if alive <= len(remaining) // 2:
        raise FailedPreconditionError(
            f"only {alive} of the {len(remaining)} remaining managers can be reached, so there"
            " would be no quorum: restore another manager first"
        )


class MemberReconciler:
    """The leader component that promotes learners and removes former managers."""

    def __init__(
        self,
        store: Store,
        membership: Membership,
        keys: SharedKeys,
        own_id: str,
        clock: Clock,
    ) -> None:
        self._keys = keys
        self._store = store
        self._membership = membership
        self._own_id = own_id
        self._clock = clock

    async def run(self) -> None:
        transfer_at = self._clock.monotonic() + _TRANSFER_DELAY_SECONDS
        while True:
            try:
                await self._reconcile()
                # Wait until the reachability of the other managers is known.
                if self._clock.monotonic() > transfer_at:
                    successors = _find_successors(self._store, self._own_id)
                    await self._membership.transfer_raft_leadership(successors)
            except SwarmError as error:
                log.warning(
                    "failed to update the quorum members; retrying", extra=fields(reason=error)
                )
            await self._clock.sleep(_POLL_SECONDS)

    async def _reconcile(self) -> None:
        members = await self._membership.members()
        managers = {
            node.id for node in self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        }
        if self._own_id not in managers and len(members) > 1:
            await self._store.step_down()  # forcibly demoted; the next leader removes it
            return
        for member in members.values():
            if member.node_id not in managers and member.node_id != self._own_id:
                await self._membership.remove(member)
            elif member.is_learner and await self._is_reachable(member.node_id):
                await self._promote(member)

    async def _promote(self, member: Member) -> None:
        """Promote a learner if it has every data key in use, or remove it if it lacks one."""
        record, key_ids = (
            self._keys.record,
            (await self._keys.get_member_keys()).get(member.member_id),
        )
        if record is None or (key_ids is not None and record.ids_in_use <= key_ids):
            await self._membership.promote(member)
        elif key_ids is not None:
            log.warning(
                "the data key changed while a manager was joining: it must rejoin",
                extra=fields(node=member.node_id),
            )
            await self._membership.remove(member)

    async def _is_reachable(self, node_id: str) -> bool:
        """Check that the node is up, since promoting an unreachable member can break the quorum."""
        node = self._store.view().nodes.get(node_id)
        return node is not None and await accepts_connections(node.manager_status.addr)


def _parse_member(member: etcd.Member) -> Member:
    url = member.peerURLs[0] if member.peerURLs else ""
    node_id = url.removeprefix(_PREFIX).removesuffix(_SUFFIX)
    return Member(node_id, member.ID, member.isLearner)
