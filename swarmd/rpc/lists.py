"""Read paginated lists from the control API, for swarmctl and the web subprocess."""

import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

from google.protobuf.message import Message

from swarmd import api

_RETRY_SECONDS: Final = 4.0
REPLAY_HISTORY: Final = ("swarmd-all-kept", "1")
"""Metadata that makes a watch start with the changes still in the manager's history."""
KINDS: Final[dict[str, tuple[Callable[..., Message], str]]] = {
    "cluster": (api.ListClustersRequest, "clusters"),
    "config": (api.ListConfigsRequest, "configs"),
    "network": (api.ListNetworksRequest, "networks"),
    "node": (api.ListNodesRequest, "nodes"),
    "secret": (api.ListSecretsRequest, "secrets"),
    "service": (api.ListServicesRequest, "services"),
    "task": (api.ListTasksRequest, "tasks"),
    "volume": (api.ListVolumesRequest, "volumes"),
}
"""The list request type and the response field for each kind of object."""


def get_status_name(error: Exception) -> str:
    """Return a gRPC error's status name, or "" for other errors, without importing grpc."""
    code = getattr(error, "code", None)
    return str(code().name) if callable(code) else ""


async def if_supported(call: Awaitable[Any]) -> Any:
    """Return the response, or None if the call is one that a manager of 0.8.0 lacks or refuses."""
    try:
        return await call
    except Exception as error:
        if get_status_name(error) != "UNIMPLEMENTED":
            raise
    return None


async def call_with_retry(read: Callable[[Any], Any], request: Any) -> Any:
    """Call `read`, retrying for a few seconds if the cluster has no leader."""
    deadline = time.monotonic() + _RETRY_SECONDS  # includes the manager's own wait for a leader
    try:
        return await read(request)
    except Exception as error:
        if get_status_name(error) != "UNAVAILABLE" or time.monotonic() > deadline:
            raise
    import asyncio  # noqa: PLC0415 - retries are rare, so these imports are deferred
    from random import Random  # noqa: PLC0415

    from swarmd.common.backoff import Backoff  # noqa: PLC0415

    backoff = Backoff(0.1, 1.0, Random())  # noqa: S311 - used only for jitter
    while True:
        await asyncio.sleep(backoff.next())
        try:
            return await read(request)
        except Exception as error:
            if get_status_name(error) != "UNAVAILABLE" or time.monotonic() > deadline:
                raise


async def read_list(pages: Any, kind: str, filters: dict[str, Any]) -> list[Any]:
    """Return all objects of a kind that match the filters, using a PagesStub."""
    request_type, field = KINDS[kind]
    call = getattr(pages, f"List{field.capitalize()}")

    async def read(request: Any) -> list[Any]:
        return [obj async for page in call(request) for obj in getattr(page, field)]

    objects: list[Any] = await call_with_retry(
        read, request_type(filters=filters) if filters else request_type()
    )
    return objects
