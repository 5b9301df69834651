"""Paginated list calls, which keep each message within the size limit of gRPC clients."""

from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

from google.protobuf.message import Message

from swarmd.api.protos import pages_pb2_grpc
from workers.manager.control.handlers import Context

_PAGE_BYTES: Final = 1 << 20


def _make_paged_handler(name: str) -> Any:
    async def call(self: Any, request: Any, context: Context) -> AsyncIterator[Any]:
        for page in paginate(await getattr(self.control, name)(request, context)):
            yield page

    call.__name__ = name
    return call


class PagesServicer(pages_pb2_grpc.PagesServicer):
    """The swarmd.v1.Pages servicer, which splits the responses of `ControlServicer`."""

    def __init__(self, control: Any) -> None:
        self.control = control

    ListClusters = _make_paged_handler("ListClusters")
    ListConfigs = _make_paged_handler("ListConfigs")
    ListNetworks = _make_paged_handler("ListNetworks")
    ListNodes = _make_paged_handler("ListNodes")
    ListResources = _make_paged_handler("ListResources")
    ListSecrets = _make_paged_handler("ListSecrets")
    ListServices = _make_paged_handler("ListServices")
    ListTasks = _make_paged_handler("ListTasks")
    ListVolumes = _make_paged_handler("ListVolumes")


def paginate(reply: Message, max_bytes: int = _PAGE_BYTES) -> Iterator[Message]:
    """Split a list response into pages. A page with a single object may exceed `max_bytes`."""
    if reply.ByteSize() <= max_bytes:
        yield reply
        return
    (field,) = reply.DESCRIPTOR.fields
    page, size = type(reply)(), 0
    for item in getattr(reply, field.name):
        item_size = item.ByteSize()
        if size and size + item_size > max_bytes:
            yield page
            page, size = type(reply)(), 0
        getattr(page, field.name).append(item)
        size += item_size
    yield page
