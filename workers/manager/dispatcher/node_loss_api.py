"""The NodeLoss service."""

from collections.abc import AsyncIterator, Callable
from typing import Any

from swarmd.api.protos.node_loss_pb2 import (
    FollowProbesRequest,
    FollowProbesResponse,
    RenewLeasesRequest,
    RenewLeasesResponse,
    ReportProbesRequest,
    ReportProbesResponse,
    ResumeReschedulingRequest,
    ResumeReschedulingResponse,
)
from swarmd.api.protos.node_loss_pb2_grpc import NodeLossServicer
from swarmd.common.logs import get_logger
from swarmd.rpc.authorize import get_caller
from swarmd.store import Store
from workers.manager.dispatcher import mass_failure
from workers.manager.dispatcher.host_probes import HostProbes
from workers.manager.dispatcher.leases import Leases

log = get_logger(__name__)


class NodeLossApi(NodeLossServicer):
    """The NodeLoss servicer. The callbacks raise if the dispatcher or the session is not valid."""

    def __init__(
        self,
        store: Store,
        leases: Leases,
        probes: HostProbes,
        *,
        check_running: Callable[[], None],
        record_heartbeat: Callable[[str, str], None],
    ) -> None:
        self._store = store
        self._leases = leases
        self._probes = probes
        self._check_running = check_running
        self._record_heartbeat = record_heartbeat

    async def RenewLeases(self, request: RenewLeasesRequest, context: Any) -> RenewLeasesResponse:
        node_id = get_caller(context).node_id
        self._record_heartbeat(node_id, request.session_id)
        return await self._leases.renew(node_id, request)

    async def FollowProbes(
        self, request: FollowProbesRequest, context: Any
    ) -> AsyncIterator[FollowProbesResponse]:
        async for message in self._probes.requests(
            get_caller(context).node_id, self._check_running
        ):
            yield message

    async def ReportProbes(
        self, request: ReportProbesRequest, context: Any
    ) -> ReportProbesResponse:
        self._probes.record_report(get_caller(context).node_id, request)
        return ReportProbesResponse()

    async def ResumeRescheduling(
        self, request: ResumeReschedulingRequest, context: Any
    ) -> ResumeReschedulingResponse:
        was_paused = await self._store.update(mass_failure.resume)
        if was_paused:
            log.info("rescheduling resumed by an operator")
        return ResumeReschedulingResponse(was_paused=was_paused)
