"""Lists of any size from a manager's control API, for whoever asks it: swarmctl, the web worker."""

import time
from collections.abc import Callable
from typing import Any, Final

from google.protobuf.message import Message

from swarmd import api

_PATIENCE_SECONDS: Final = 4.0
REPLAY_HISTORY: Final = ("swarmd-all-kept", "1")
"""Metadata of a watch: it begins with the changes that the manager still has of before."""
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
"""By kind, what asks for a list, and the field of the answer that has it."""


def get_status_name(error: Exception) -> str:
    """The name of a failed call's status, without gRPC's import; empty for any other error."""
    code = getattr(error, "code", None)
    return str(code().name) if callable(code) else ""


async def call_with_retry(read: Callable[[Any], Any], request: Any) -> Any:
    """Ask again for a few seconds while the managers have no leader, or theirs just ended."""
    until = time.monotonic() + _PATIENCE_SECONDS  # a manager without a quorum is patient itself
    try:
        return await read(request)
    except Exception as error:
        if get_status_name(error) != "UNAVAILABLE" or time.monotonic() > until:
            raise
    import asyncio  # noqa: PLC0415  this is seldom, and so are the next two
    from random import Random  # noqa: PLC0415

    from swarmd.backoff import Backoff  # noqa: PLC0415

    backoff = Backoff(0.1, 1.0, Random())  # noqa: S311  no secret
    while True:
        await asyncio.sleep(backoff.next())
        try:
            return await read(request)
        except Exception as error:
            if get_status_name(error) != "UNAVAILABLE" or time.monotonic() > until:
                raise


async def read_list(pages: Any, kind: str, filters: dict[str, Any]) -> list[Any]:
    """Every object of that kind that meets them, by the PagesStub.

    SwarmKit's managers have no pages, and answer UNIMPLEMENTED.
    """
    make, field = KINDS[kind]
    call = getattr(pages, f"List{field.capitalize()}")

    async def read(request: Any) -> list[Any]:
        return [one async for page in call(request) for one in getattr(page, field)]

    found: list[Any] = await call_with_retry(read, make(filters=filters) if filters else make())
    return found
