"""Read the states of services from a manager."""

from functools import partial
from typing import Any, Final

from swarmd.api.protos.states_pb2 import ListStatesRequest, ServiceState
from swarmd.api.protos.states_pb2_grpc import StatesStub
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.lists import call_with_retry

_CALL_OPTIONS: Final = {"timeout": 30.0, "metadata": (NO_RECEIVE_LIMIT,)}


async def read_states(channel: Any, request: ListStatesRequest) -> list[ServiceState]:
    call = partial(StatesStub(channel).ListStates, **_CALL_OPTIONS)
    return list((await call_with_retry(call, request)).states)
