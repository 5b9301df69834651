"""The client side of joining the quorum and checking membership."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Final

from grpc import aio

from swarmd.api.protos.quorum_pb2 import JoinQuorumRequest, JoinQuorumResponse
from swarmd.api.protos.quorum_pb2_grpc import QuorumStub
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import (
    CannotBootError,
    FailedPreconditionError,
    NodeRemovedError,
    NotFoundError,
    PermissionDeniedError,
    SwarmError,
    UnavailableError,
)
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.forward import translate_leader_errors
from swarmd.security import data_key
from swarmd.security.certificates import NodeCertificates
from swarmd.state.quorum_file import EXISTING, QuorumFile, discard
from swarmd.state.state_dir import StateDir, make_directory
from swarmd.system.etcd_program import find_etcd
from workers.manager.membership.addresses import AdvertiseAddress

log = get_logger(__name__)
_JOIN_TIMEOUT_SECONDS: Final = 20.0  # the store may have to be migrated first
_CHECK_TIMEOUT_SECONDS: Final = 5.0


class MembershipLostError(SwarmError):
    """The manager at `address` reported that this manager is no longer a member."""

    def __init__(self, address: str) -> None:
        super().__init__(f"the manager at {address} reports that this manager is not a member")
        self.address = address


class DemotedError(MembershipLostError):
    """This manager's node is now a worker."""


class NotMemberError(MembershipLostError):
    """This manager was removed from etcd. It can rejoin after discarding its data."""


async def join_quorum(
    addresses: Callable[[], Sequence[str]],
    own_address: AdvertiseAddress,
    state_dir: StateDir,
    clock: Clock,
    rng: Random,
) -> QuorumFile:
    """Join the quorum as a learner through any of these managers, retrying until accepted.

    Raises DemotedError, or CannotBootError if the request is rejected permanently.
    """
    backoff = Backoff(0.1, 3.0, rng)
    while True:
        for address in await asyncio.to_thread(addresses):
            etcd = (await asyncio.to_thread(find_etcd)).version
            request = JoinQuorumRequest(addr=await own_address.refresh(address), etcd=etcd)
            if not request.addr:
                log.info("cannot join the managers yet: no route", extra=fields(at=address))
                continue
            try:
                response = await _call_join(address, request, state_dir, _JOIN_TIMEOUT_SECONDS)
            except UnavailableError as error:
                log.info("cannot join the managers yet", extra=fields(at=address, reason=error))
            except FailedPreconditionError as error:
                raise CannotBootError(f"the cluster rejected this manager: {error}") from error
            else:
                if response.demoted:
                    raise DemotedError(address)
                return await asyncio.to_thread(_save_membership, state_dir, response)
        await clock.sleep(backoff.next())


async def check_membership(
    addresses: Sequence[str], own_address: str, state_dir: StateDir
) -> Mapping[str, str]:
    """Verify that this manager is still a member and return all addresses by node ID.

    Returns an empty mapping if no manager can confirm it. Raises DemotedError, NotMemberError, or
    CannotBootError if the node was removed from the cluster.
    """
    own_id = (await asyncio.to_thread(NodeCertificates.load, state_dir)).identity.node_id
    for address in addresses:
        request = JoinQuorumRequest(addr=own_address, member=True)
        try:
            response = await _call_join(address, request, state_dir, _CHECK_TIMEOUT_SECONDS)
        except SwarmError as error:
            if isinstance(error, CannotBootError):
                raise
            log.debug(
                "membership check failed",
                extra=fields(at=address, reason=error),
            )
            continue
        if response.demoted:
            raise DemotedError(address)
        if own_id not in response.members:
            raise NotMemberError(address)
        return dict(response.members)
    return {}


async def _call_join(
    address: str, request: JoinQuorumRequest, state_dir: StateDir, seconds: float
) -> JoinQuorumResponse:
    certificates = await asyncio.to_thread(NodeCertificates.load, state_dir)
    channel = dial_manager(address, certificates)
    try:
        return await QuorumStub(channel).Join(request, timeout=seconds)
    except aio.AioRpcError as error:
        raise _translate_error(from_rpc_error(error), certificates) from error
    finally:
        await channel.close(None)


def _translate_error(error: SwarmError, certificates: NodeCertificates) -> SwarmError:
    if not isinstance(error, PermissionDeniedError | NotFoundError):
        return error
    identity = certificates.identity
    kind = NodeRemovedError if isinstance(error, PermissionDeniedError) else CannotBootError
    return kind(
        f"node {identity.node_id} is no longer part of cluster {identity.cluster_id} ({error}):"
        " run `swarmd leave --force` on this host, then `swarmd join` with a token"
    )


async def announce(channel: aio.Channel, own_address: str) -> Sequence[bytes]:
    """Send this member's address to the leader and return its data keys. Raises SwarmError."""
    request = JoinQuorumRequest(addr=own_address, member=True)
    with translate_leader_errors():
        response = await QuorumStub(channel).Join(request, timeout=_JOIN_TIMEOUT_SECONDS)
    return list(response.data_keys)


def _save_membership(state_dir: StateDir, response: JoinQuorumResponse) -> QuorumFile:
    """Save the data keys and then quorum.json, whose presence marks the join as complete."""
    data_key.replace_keys(state_dir.node_key, response.data_keys)
    own_id = NodeCertificates.load(state_dir).identity.node_id
    quorum = QuorumFile(node_id=own_id, members=dict(response.members), start=EXISTING)
    discard(state_dir.etcd)  # left over from an earlier membership
    make_directory(state_dir.etcd)
    quorum.save(state_dir.quorum)
    return quorum
