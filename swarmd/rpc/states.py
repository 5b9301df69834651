"""Read the states of services from a manager."""

import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from swarmd.api.protos.states_pb2 import ListStatesRequest, ServiceState
from swarmd.api.protos.states_pb2_grpc import StatesStub
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.lists import call_with_retry, if_supported

ListObjects = Callable[[str], Awaitable[list[Any]]]
_CALL_OPTIONS: Final = {"timeout": 30.0, "metadata": (NO_RECEIVE_LIMIT,)}


async def read_states(
    channel: Any, list_objects: ListObjects, request: ListStatesRequest
) -> list[ServiceState]:
    """Return the states. For a manager before 0.6.0, they are computed here from its objects."""
    if response := await _read(StatesStub(channel).ListStates, request):
        return list(response.states)
    # Only older managers need these modules, which take long to import.
    from swarmd.api.protos import governor_pb2, governor_pb2_grpc  # noqa: PLC0415
    from swarmd.api.replicas import messages, sources, summary  # noqa: PLC0415

    governor = governor_pb2_grpc.GovernorStub(channel)
    listed = await _read(governor.ListBreakers, governor_pb2.ListBreakersRequest())
    everything = sources.of_cluster(
        await list_objects("service"),
        await list_objects("task"),
        {node.id: node for node in await list_objects("node")},
        {breaker.id: breaker for breaker in (listed.breakers if listed else ())},
        time.time(),
    )
    wanted = set(request.service_ids)
    selected = (facts for facts in everything if not wanted or facts.service.id in wanted)
    return list(messages.select(map(summary.Summary, selected), request))


async def _read(method: Any, request: Any) -> Any:
    return await if_supported(call_with_retry(partial(method, **_CALL_OPTIONS), request))
