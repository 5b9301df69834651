"""Service and task logs in Docker's multiplexed stream format."""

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
from swarmd.rules.runtime import task_logs as log_api
from swarmd.rules.runtime.log_blocks import Origin
from workers.web.cluster import Cluster
from workers.web.engine_api import queries, removed_tasks
from workers.web.engine_api.timestamps import NANO, parse_nanoseconds
from workers.web.http.messages import HttpError, Response
from workers.web.http.routes import Call, Route

_FRAME_HEADER: Final = struct.Struct(">BxxxI")
_SYSTEM_ERROR_STREAM: Final = 3
_MULTIPLEXED_SINCE: Final = 42
_DELIVERY_SECONDS: Final = 2.0  # for lines written just before `until`
_LINE_COUNT: Final = re.compile(r"\d{1,18}", re.ASCII)


@dataclass(frozen=True, slots=True)
class _Formatter:
    """The output format of a log stream."""

    timestamps: bool
    details: bool
    framed: bool

    def format_line(self, message: api.LogMessage) -> bytes:
        stamp = f"{_format_timestamp(message.timestamp)} " if self.timestamps else ""
        details = f"{_format_details(message)} " if self.details else ""
        text = stamp.encode() + details.encode() + message.data
        return _FRAME_HEADER.pack(message.stream, len(text)) + text if self.framed else text

    def format_error(self, reason: str) -> bytes:
        text = f"Error grabbing logs: {reason}\n".encode()
        return _FRAME_HEADER.pack(_SYSTEM_ERROR_STREAM, len(text)) + text if self.framed else text


def _format_timestamp(stamp: Timestamp) -> str:
    """Format a timestamp with all nine fractional digits, so that lines sort as text."""
    return f"{stamp.ToDatetime():%Y-%m-%dT%H:%M:%S}.{stamp.nanos:09d}Z"


def _format_details(message: api.LogMessage) -> str:
    context, prefix = message.context, "com.docker.swarm"
    details = Origin.of(message).details | {
        f"{prefix}.node.id": context.node_id,
        f"{prefix}.service.id": context.service_id,
        f"{prefix}.task.id": context.task_id,
    }
    return ",".join(f"{quote_plus(key)}={quote_plus(details[key])}" for key in sorted(details))


def _parse_options(query: Mapping[str, str]) -> api.LogSubscriptionOptions:
    streams = {"stdout": api.LogStream.LOG_STREAM_STDOUT, "stderr": api.LogStream.LOG_STREAM_STDERR}
    selected = [value for name, value in streams.items() if queries.is_set(query, name)]
    if not selected:
        raise HttpError(400, "must specify at least one of 'stdout' or 'stderr'")
    return api.LogSubscriptionOptions(
        streams=selected if len(selected) < len(streams) else (),
        follow=queries.is_set(query, "follow"),
        tail=_parse_tail(query.get("tail") or "all"),
        since=_parse_since(query.get("since") or "0"),
    )


def _parse_tail(text: str) -> int:
    """Convert `tail` to SwarmKit's encoding: 0 for all lines, or -n-1 for the last n."""
    if text == "all":
        return 0
    if not _LINE_COUNT.fullmatch(text):
        raise HttpError(500, f'strconv.ParseInt: parsing "{text}": invalid syntax')
    return -int(text) - 1


def _parse_since(text: str) -> Timestamp | None:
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
    request = api.SubscribeLogsRequest(selector=selector, options=_parse_options(query))
    until = parse_nanoseconds(query.get("until", ""), "until")
    if until > 0:
        log_api.set_until(request.options, Timestamp(seconds=until // NANO, nanos=until % NANO))
    if 0 < until <= time.time_ns():
        request.options.follow = False
    formatter = _Formatter(
        timestamps=queries.is_set(query, "timestamps"),
        details=queries.is_set(query, "details"),
        framed=not tty,
    )
    kind = "multiplexed" if call.minor >= _MULTIPLEXED_SINCE and not tty else "raw"
    return Response(
        headers={"Content-Type": f"application/vnd.docker.{kind}-stream"},
        body=_stream_lines(await call.cluster(), request, formatter, until, call.host.user),
    )


async def _stream_lines(
    cluster: Cluster,
    request: api.SubscribeLogsRequest,
    formatter: _Formatter,
    until: int,
    user: str,
) -> AsyncIterator[bytes]:
    """Yield log lines as they arrive. An error is reported as a final line in the stream."""
    timeout = None
    if until and request.options.follow:
        timeout = until / NANO - time.time() + _DELIVERY_SECONDS
    subscription = cluster.logs.SubscribeLogs(request, timeout=timeout)
    try:
        async for reply in subscription:
            for message in reply.messages if formatter.details else ():
                removed_tasks.remember(user, message)
            lines = [
                formatter.format_line(message)
                for message in reply.messages
                if not until or message.timestamp.ToNanoseconds() <= until
            ]
            if lines:
                yield b"".join(lines)
    except aio.AioRpcError as error:
        if timeout is None or error.code() is not StatusCode.DEADLINE_EXCEEDED:
            yield formatter.format_error(error.details() or str(error.code()))
    finally:
        subscription.cancel()


ROUTES: Final = (
    Route("GET", "/services/{id}/logs", service_logs),
    Route("GET", "/tasks/{id}/logs", task_logs),
)
