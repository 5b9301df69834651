"""The Access gRPC service, which stores grants."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from random import Random
from typing import Any

from swarmd.api.protos import access_pb2 as pb
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.access_pb2_grpc import AccessServicer
from swarmd.api.protos.exec_pb2 import LastCommand
from swarmd.common import ids
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.authorize import get_caller
from swarmd.store import Store, WriteTx
from workers.manager.control.access import audit, grant_warnings, grants
from workers.manager.control.access.permissions import Permissions
from workers.manager.control.access.supplies import Supplies
from workers.manager.control.service_writes import get_origin


class AccessApi(AccessServicer):
    """Handlers that read and update the store. `Gate` has already authorized the caller."""

    def __init__(self, store: Store, rng: Random, supplies: Supplies) -> None:
        self._store = store
        self._rng = rng
        self._supplies = supplies

    async def ListGrants(self, request: pb.ListGrantsRequest, context: Any) -> pb.GrantsResponse:
        return pb.GrantsResponse(grants=sorted(self._store.view().grants.find(), key=grants.key))

    async def CreateGrants(
        self, request: pb.CreateGrantsRequest, context: Any
    ) -> pb.GrantsResponse:
        for grant in request.grants:
            grants.validate(grant)
            grants.normalize(grant)
        found = grant_warnings.find(self._store.view(), request.grants)
        warnings = await asyncio.to_thread(lambda: sorted(set(found)))

        def create(tx: WriteTx, grant: Grant) -> Grant:
            for old in tx.grants.find():
                if grants.key(old) == grants.key(grant):
                    if grants.describe(old) == grants.describe(grant):
                        return old  # repeating a command must not end the user's streams
                    tx.grants.delete(old.id)
            grant.id = ids.new_id(self._rng)
            grant.ClearField("meta")
            _record(tx, context, f"grant {grants.describe(grant)}")
            return tx.grants.create(grant)

        created = await self._store.update(lambda tx: [create(tx, item) for item in request.grants])
        return pb.GrantsResponse(grants=created, warnings=warnings)

    async def RemoveGrants(
        self, request: pb.RemoveGrantsRequest, context: Any
    ) -> pb.GrantsResponse:
        subject = Grant(user=request.user, group=request.group)
        grants.validate_subject(subject)

        def remove(tx: WriteTx) -> list[Grant]:
            name = grants.describe_subject(subject)
            held = {g.stack: g for g in tx.grants.find() if grants.describe_subject(g) == name}
            missing = [stack for stack in request.stacks if stack not in held]
            if missing or not held:
                scope = f" for stack {missing[0]}" if missing else ""
                raise FailedPreconditionError(f"{name} has no role{scope}: see `swarmctl role ls`")
            removed = [held[stack] for stack in sorted(set(request.stacks) or held)]
            for grant in removed:
                tx.grants.delete(grant.id)
                _record(tx, context, f"revoke {grants.describe(grant)}")
            return removed

        return pb.GrantsResponse(grants=await self._store.update(remove))

    async def GetIdentity(
        self, request: pb.GetIdentityRequest, context: Any
    ) -> pb.GetIdentityResponse:
        tx, caller = self._store.view(), get_caller(context)
        node = tx.nodes.get(caller.node_id)
        held = Permissions(caller.account, tx.grants.find()).grants if caller.account else ()
        return pb.GetIdentityResponse(
            user=caller.user,
            manager=(node.description.hostname if node else "") or caller.node_id,
            has_control_socket=caller.account is None,
            grants=sorted(held, key=grants.key),
        )

    async def HoldAdmin(
        self, request: pb.HoldAdminRequest, context: Any
    ) -> AsyncIterator[pb.HoldAdminResponse]:
        yield pb.HoldAdminResponse()
        await asyncio.Event().wait()

    async def RecordRefusal(
        self, request: pb.RecordRefusalRequest, context: Any
    ) -> pb.RecordRefusalResponse:
        entry = audit.refusal_entry(request.message, get_caller(context).node_id)
        await self._store.update(partial(audit.write, entry=entry))
        return pb.RecordRefusalResponse()

    async def RecordSupply(
        self, request: pb.RecordSupplyRequest, context: Any
    ) -> pb.RecordSupplyResponse:
        self._supplies.add(request.user, request.digest)
        return pb.RecordSupplyResponse()


def _record(tx: WriteTx, context: Any, action: str) -> None:
    why = f"by {get_origin(tx, context).author}: {action}"
    audit.write(tx, LastCommand(what=audit.REQUESTED, why=why, node_id=context.caller.node_id))
