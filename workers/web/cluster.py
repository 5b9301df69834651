"""The cluster, as this node's manager tells of it: lists, and one object by what users call it."""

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
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.lists import KINDS, call_with_retry, read_list

_CALL_SECONDS: Final = 30.0
_ID: Final = re.compile(r"[0-9a-z]{25}")


class Cluster:
    """Stubs of one channel. `call` is for the control API; the others have streams."""

    def __init__(self, channel: aio.Channel) -> None:
        self._control: Any = ControlStub(channel)
        self._pages: Any = PagesStub(channel)
        self.logs: Any = LogsStub(channel)
        self.watch: Any = WatchStub(channel)

    async def call(self, method: str, request: Any) -> Any:
        """Reads are tried again while the managers change their leader.

        A change is sent once, after a look whether anybody is there: it may have been made where
        no answer came.
        """

        async def once(asked: Any) -> Any:
            call = getattr(self._control, method)
            return await call(asked, timeout=_CALL_SECONDS, metadata=(NO_RECEIVE_LIMIT,))

        if not method.startswith(("Get", "List")):
            await self.call("ListClusters", api.ListClustersRequest())
            return await once(request)
        return await call_with_retry(once, request)

    async def list(self, kind: str, **filters: Any) -> list[Any]:
        """Every object of that kind that meets these filters of its List call."""
        return await read_list(
            self._pages, kind, {name: value for name, value in filters.items() if value}
        )

    async def find(self, kind: str, wanted: str) -> Any:
        """The one with this id, name or beginning of an id, in that order; else in Docker's words.

        Raises NotFoundError, or InvalidArgumentError where it could be several.
        """
        if _ID.fullmatch(wanted) and (found := await self.get(kind, wanted)):
            return found
        for named in ({"names": [wanted]}, {"id_prefixes": [wanted]}):
            several = await self._few(kind, named)
            if len(several) > 1:
                raise InvalidArgumentError(
                    f"{kind} {wanted} is ambiguous ({len(several)} matches found)"
                )
            if several:
                return several[0]
        raise NotFoundError(kind, wanted)

    async def _few(self, kind: str, filters: dict[str, Any]) -> Sequence[Any]:
        """In one answer, which is quicker than pages."""
        make, field = KINDS[kind]
        reply = await self.call(f"List{field.capitalize()}", make(filters=filters))
        found: Sequence[Any] = getattr(reply, field)
        return found

    async def get(self, kind: str, object_id: str) -> Any:
        """The one with that id, or None."""
        title = kind.capitalize()
        request = getattr(api, f"Get{title}Request")(**{f"{kind}_id": object_id})
        try:
            return getattr(await self.call(f"Get{title}", request), kind)
        except aio.AioRpcError as error:
            if error.code() is not StatusCode.NOT_FOUND:
                raise
        return None

    async def swarm(self) -> api.Cluster:
        """The one object that stands for the whole."""
        found: api.Cluster = (await self.list("cluster"))[0]
        return found
