"""A client for the local manager's gRPC APIs."""

import re
from collections.abc import Sequence
from typing import Any, Final

from grpc import StatusCode, aio

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.logbroker_pb2_grpc import LogsStub
from swarmd.api.protos.pages_pb2_grpc import PagesStub
from swarmd.api.protos.watch_pb2_grpc import WatchStub
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.rpc import origin
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.lists import KINDS, call_with_retry, read_list
from swarmd.rules.settings.node_reports import wait_for_reports

_RPC_TIMEOUT: Final = 30.0
_ID: Final = re.compile(r"[0-9a-z]{25}")


class Cluster:
    """Stubs on one channel. Use `call` for the control API, and `logs` or `watch` for streams."""

    def __init__(self, channel: aio.Channel, author: str = "dashboard", client: str = "") -> None:
        self._author, self._client = author, client  # for the revision history
        self.channel = channel
        self._control: Any = ControlStub(channel)
        self._pages: Any = PagesStub(channel)
        self.logs: Any = LogsStub(channel)
        self.watch: Any = WatchStub(channel)

    async def call(self, method: str, request: Any) -> Any:
        """Call a control API method, retrying reads during a leader election.

        A write is sent only once, because it may take effect even if no response arrives. It is
        preceded by a read that waits for a leader.
        """

        async def send(message: Any, *metadata: tuple[str, bytes]) -> Any:
            call = getattr(self._control, method)
            return await call(message, timeout=_RPC_TIMEOUT, metadata=(NO_RECEIVE_LIMIT, *metadata))

        if not method.startswith(("Get", "List")):
            await self.call("ListClusters", api.ListClustersRequest())
            return await send(request, origin.encode(self._author, self._client))
        return await call_with_retry(send, request)

    async def change(self, method: Any, request: Any) -> Any:
        """Call a method of another stub, in the name of this client."""
        metadata = (origin.encode(self._author, self._client),)
        return await method(request, timeout=_RPC_TIMEOUT, metadata=metadata)

    async def list(self, kind: str, **filters: Any) -> list[Any]:
        """Return all objects of a kind that match the filters of its List call."""
        return await read_list(
            self._pages, kind, {name: value for name, value in filters.items() if value}
        )

    async def reported_nodes(self) -> Sequence[api.Node]:
        """Return the nodes with known capabilities, after waiting for those that are starting."""
        return await wait_for_reports(lambda: self.list("node"))

    async def find(self, kind: str, reference: str) -> Any:
        """Find an object by ID, name or ID prefix, in that order.

        Raises NotFoundError, or InvalidArgumentError if the reference is ambiguous.
        """
        if _ID.fullmatch(reference) and (match := await self.get(kind, reference)):
            return match
        for filters in ({"names": [reference]}, {"id_prefixes": [reference]}):
            matches = await self._list_unpaged(kind, filters)
            if len(matches) > 1:
                raise InvalidArgumentError(
                    f"{kind} {reference} is ambiguous ({len(matches)} matches found)"
                )
            if matches:
                return matches[0]
        raise NotFoundError(kind, reference)

    async def _list_unpaged(self, kind: str, filters: dict[str, Any]) -> Sequence[Any]:
        """List objects in one call, which is faster than paging if there are few."""
        request_type, field = KINDS[kind]
        reply = await self.call(f"List{field.capitalize()}", request_type(filters=filters))
        objects: Sequence[Any] = getattr(reply, field)
        return objects

    async def get(self, kind: str, object_id: str) -> Any:
        """Return the object with this ID, or None."""
        title = kind.capitalize()
        request = getattr(api, f"Get{title}Request")(**{f"{kind}_id": object_id})
        try:
            return getattr(await self.call(f"Get{title}", request), kind)
        except aio.AioRpcError as error:
            if error.code() is not StatusCode.NOT_FOUND:
                raise
        return None

    async def swarm(self) -> api.Cluster:
        """Return the cluster object."""
        cluster: api.Cluster = (await self.list("cluster"))[0]
        return cluster
