"""`docker stats` for host processes, from the same measurements as `swarmctl stats`."""

import asyncio
import json
import os
import time
from collections.abc import AsyncIterator
from typing import Final

import psutil

from swarmd import api
from swarmd.api import times
from swarmd.features.docker_json.field_codecs import ZERO_TIME, format_time
from swarmd.features.docker_json.tables import JsonObject
from swarmd.features.task_usage import Usage, UsageReader
from workers.web.engine_api import queries
from workers.web.engine_api.host_processes import container_name, main_process, with_engine_fallback
from workers.web.engine_api.timestamps import NANO
from workers.web.http.messages import HttpError, Response
from workers.web.http.routes import Call, Route

_INTERVAL_SECONDS: Final = 1.0


async def stats(call: Call, task: api.Task) -> Response:
    """Send a sample each second until the task exits, or only one with `stream=false`."""
    query = call.request.query
    streams = "stream" not in query or queries.is_set(query, "stream")
    one_shot = queries.is_set(query, "one-shot")
    if streams and one_shot:
        raise HttpError(400, "cannot have stream=true and one-shot=true")

    async def body() -> AsyncIterator[bytes]:
        previous: JsonObject = {}
        while True:
            usage = await asyncio.to_thread(_measure, task)
            sample = _sample(task, usage, previous)
            # A single sample needs an earlier one, from which clients compute the CPU percentage.
            is_last = usage is None or (not streams and bool(one_shot or previous))
            if streams or is_last:
                yield json.dumps(sample).encode() + b"\n"
            if is_last:
                return
            previous = sample
            await asyncio.sleep(_INTERVAL_SECONDS)

    return Response(headers={"Content-Type": "application/json"}, body=body())


def _measure(task: api.Task) -> Usage | None:
    try:
        return UsageReader().read(main_process(task).pid, task.id)
    except psutil.NoSuchProcess:
        return None


def _sample(task: api.Task, usage: Usage | None, previous: JsonObject) -> JsonObject:
    sample: JsonObject = {
        "id": task.id,
        "name": f"/{container_name(task)}",
        "read": ZERO_TIME,
        "preread": previous.get("read", ZERO_TIME),
        "cpu_stats": {"cpu_usage": {"total_usage": 0}},
        "precpu_stats": previous.get("cpu_stats", {"cpu_usage": {"total_usage": 0}}),
        "memory_stats": {},
        "pids_stats": {},
        "blkio_stats": {"io_service_bytes_recursive": None},
    }
    if usage is None:
        return sample
    cpus = os.cpu_count() or 1
    limit = task.spec.resources.limits.memory_bytes or psutil.virtual_memory().total
    return sample | {
        "read": format_time(times.timestamp(time.time())),
        "cpu_stats": {
            "cpu_usage": {"total_usage": int(usage.cpu_seconds * NANO)},
            "system_cpu_usage": int(usage.measured_at * cpus * NANO),
            "online_cpus": cpus,
        },
        "memory_stats": {"usage": usage.memory_bytes, "limit": limit, "stats": {}},
        "pids_stats": {"current": usage.processes},
    }


ROUTES: Final = (Route("GET", "/containers/{id}/stats", with_engine_fallback(stats)),)
