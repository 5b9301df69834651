"""Logs of services and tasks, in the frames that Docker's clients take apart."""

import re
import struct
import time
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote_plus

from google.protobuf.timestamp_pb2 import Timestamp
from grpc import StatusCode, aio

from swarmd import api
from workers.web.cluster import Cluster
from workers.web.engine_api import queries
from workers.web.engine_api.timestamps import NANO, parse_nanoseconds
from workers.web.http.messages import HttpError, Response
from workers.web.http.routes import Call, Route

_HEAD: Final = struct.Struct(">BxxxI")
_SERVERS_ERROR: Final = 3
_MULTIPLEXED_SINCE: Final = 42
_DELIVERY_SECONDS: Final = 2.0  # for lines written just before `until`
_LINES: Final = re.compile(r"\d{1,18}", re.ASCII)


@dataclass(frozen=True, slots=True)
class _Form:
    """How a line is to look."""

    timestamps: bool
    details: bool
    framed: bool

    def line(self, message: api.LogMessage) -> bytes:
        stamp = f"{_nanoseconds(message.timestamp)} " if self.timestamps else ""
        told = f"{_details(message)} " if self.details else ""
        text = stamp.encode() + told.encode() + message.data
        return _HEAD.pack(message.stream, len(text)) + text if self.framed else text

    def failure(self, reason: str) -> bytes:
        text = f"Error grabbing logs: {reason}\n".encode()
        return _HEAD.pack(_SERVERS_ERROR, len(text)) + text if self.framed else text


def _nanoseconds(stamp: Timestamp) -> str:
    """With all nine digits, so that lines can be told apart, and sorted as text."""
    return f"{stamp.ToDatetime():%Y-%m-%dT%H:%M:%S}.{stamp.nanos:09d}Z"


def _details(message: api.LogMessage) -> str:
    context, mark = message.context, "com.docker.swarm"
    told = {one.key: one.value for one in message.attrs} | {
        f"{mark}.node.id": context.node_id,
        f"{mark}.service.id": context.service_id,
        f"{mark}.task.id": context.task_id,
    }
    return ",".join(f"{quote_plus(key)}={quote_plus(told[key])}" for key in sorted(told))


def _options(query: Mapping[str, str]) -> api.LogSubscriptionOptions:
    streams = {"stdout": api.LogStream.LOG_STREAM_STDOUT, "stderr": api.LogStream.LOG_STREAM_STDERR}
    chosen = [value for name, value in streams.items() if queries.is_set(query, name)]
    if not chosen:
        raise HttpError(400, "must specify at least one of 'stdout' or 'stderr'")
    return api.LogSubscriptionOptions(
        streams=chosen if len(chosen) < len(streams) else (),
        follow=queries.is_set(query, "follow"),
        tail=_tail(query.get("tail") or "all"),
        since=_since(query.get("since") or "0"),
    )


def _tail(text: str) -> int:
    """SwarmKit's form: 0 is all, and -n the last n - 1 lines."""
    if text == "all":
        return 0
    if not _LINES.fullmatch(text):
        raise HttpError(500, f'strconv.ParseInt: parsing "{text}": invalid syntax')
    return -int(text) - 1


def _since(text: str) -> Timestamp | None:
    seconds, nanos = divmod(parse_nanoseconds(text, "since"), NANO)
    return Timestamp(seconds=seconds, nanos=nanos) if seconds or nanos else None


async def service_logs(call: Call) -> Response:
    cluster = await call.cluster()
    service = await cluster.find("service", call.params["id"])
    selector = api.LogSelector(service_ids=[service.id])
    return await stream_logs(call, selector, tty=service.spec.task.container.tty)


async def task_logs(call: Call) -> Response:
    cluster = await call.cluster()
    task = await cluster.find("task", call.params["id"])
    if task.spec.WhichOneof("runtime") != "container":
        raise HttpError(400, "logs only supported on container tasks")
    selector = api.LogSelector(task_ids=[task.id])
    return await stream_logs(call, selector, tty=task.spec.container.tty)


async def stream_logs(call: Call, selector: api.LogSelector, *, tty: bool) -> Response:
    query = call.request.query
    request = api.SubscribeLogsRequest(selector=selector, options=_options(query))
    until = parse_nanoseconds(query.get("until", ""), "until")
    if 0 < until <= time.time_ns():
        request.options.follow = False
    form = _Form(
        timestamps=queries.is_set(query, "timestamps"),
        details=queries.is_set(query, "details"),
        framed=not tty,
    )
    kind = "multiplexed" if call.minor >= _MULTIPLEXED_SINCE and not tty else "raw"
    return Response(
        headers={"Content-Type": f"application/vnd.docker.{kind}-stream"},
        body=_lines(await call.cluster(), request, form, until),
    )


async def _lines(
    cluster: Cluster, request: api.SubscribeLogsRequest, form: _Form, until: int
) -> AsyncIterator[bytes]:
    """What comes, as it comes; an error in the midst is told where the lines are."""
    timeout = None
    if until and request.options.follow:
        timeout = until / NANO - time.time() + _DELIVERY_SECONDS
    subscription = cluster.logs.SubscribeLogs(request, timeout=timeout)
    try:
        async for reply in subscription:
            lines = [
                form.line(message)
                for message in reply.messages
                if not until or message.timestamp.ToNanoseconds() <= until
            ]
            if lines:
                yield b"".join(lines)
    except aio.AioRpcError as error:
        if timeout is None or error.code() is not StatusCode.DEADLINE_EXCEEDED:
            yield form.failure(error.details() or str(error.code()))
    finally:
        subscription.cancel()


ROUTES: Final = (
    Route("GET", "/services/{id}/logs", service_logs),
    Route("GET", "/tasks/{id}/logs", task_logs),
)
