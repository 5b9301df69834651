"""Present this node's host processes as containers, so that `docker ps` and similar commands work.

They appear with the image "host" and have no file system or network of their own. Requests for any
other container are proxied to the Docker Engine.
"""

import asyncio
import contextlib
import json
import math
import shlex
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

import humanize
import psutil

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.signals_pb2 import SignalReply, SignalRequest
from swarmd.common.concurrency import time_limit
from swarmd.errors import InvalidArgumentError, UnavailableError
from swarmd.features.docker_json.field_codecs import ZERO_TIME, format_time
from swarmd.features.docker_json.tables import JsonObject
from swarmd.features.task_usage import UsageReader
from swarmd.rpc.node_calls import call_node, decode
from swarmd.rules import defaults
from swarmd.rules.runtime import host_tasks
from workers.web.engine_api import (
    container_filters,
    disk_usage,
    local_tasks,
    logs,
    passthrough,
    queries,
)
from workers.web.engine_api.overlays import Overlays
from workers.web.engine_api.timestamps import NANO, parse_nanoseconds
from workers.web.http.messages import HandlerResult, HttpError, Response, json_response
from workers.web.http.routes import Call, Handler, Route

_POLL_SECONDS: Final = 0.05
_CLOCK_SLACK_SECONDS: Final = 2.0
_WAIT_CONDITIONS: Final = ("not-running", "next-exit", "removed")
_SIZES: Final = {"SizeRw": 0, "SizeRootFs": 0}  # a host task has no image layers
_TITLES: Final = ("UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD")


async def list_containers(call: Call) -> Response:
    """List the engine's containers and this node's host tasks, newest first."""
    query = call.request.query
    filters = dict(queries.parse_filters(query, passthrough.CONTAINER_FILTERS))
    filters |= {name: [query[name]] for name in ("before", "since") if query.get(name)}
    container_filters.validate(filters)
    limit, size = max(queries.parse_integer(query, "limit") or 0, 0), queries.is_set(query, "size")
    include_stopped = queries.is_set(query, "all") or bool(limit) or "status" in filters
    local = await _list_local_tasks(call)
    local.sort(key=lambda task: times.seconds(task.meta.created_at), reverse=True)
    # The engine cannot resolve the name of a host task, so those bounds are applied here.
    before = await _resolve_time_bound(call, local, filters, "before") or math.inf
    since = await _resolve_time_bound(call, local, filters, "since")
    containers: list[JsonObject] = []
    if call.host.engine is not None:
        engine_containers = await _list_engine_containers(
            call, filters, all=include_stopped, size=size
        )
        containers += [
            item for item in engine_containers if int(since) <= item["Created"] <= before
        ]
    for task in local:
        summary = _summary(task) | (_SIZES if size else {})
        if (
            (include_stopped or tasks.is_running(task))
            and since < times.seconds(task.meta.created_at) < before
            and container_filters.matches(task, summary, filters)
        ):
            containers.append(summary)
    containers.sort(key=lambda item: item["Created"], reverse=True)
    return json_response(containers[: limit or None])


async def _list_engine_containers(
    call: Call, filters: queries.Filters, **flags: bool
) -> list[JsonObject]:
    assert call.host.engine is not None
    overlays = await Overlays.load(call.host)
    # The engine is not in a swarm, so it considers no container to be a task.
    is_task = queries.boolean_filter(filters, "is-task")
    filters = {name: values for name, values in filters.items() if name != "is-task"}
    if "network" in filters:
        filters["network"] = overlays.expand_filter(filters["network"])
    query = urlencode({**flags, "filters": json.dumps(filters)})
    containers = await call.host.engine.fetch("GET", f"/containers/json?{query}")
    for container in containers:
        overlays.translate_container(container)
    return [
        container
        for container in containers
        if is_task in (None, "com.docker.swarm.task.id" in (container.get("Labels") or {}))
    ]


async def _forward_translated(call: Call) -> HandlerResult:
    """Forward a request that returns a container or a Containers list, and rewrite the networks."""
    if call.host.engine is None:
        return await passthrough.forward(call)
    status, body = await call.host.engine.exchange(call.request)
    if status == HTTPStatus.OK:
        overlays = await Overlays.load(call.host)
        for container in body.get("Containers") or [body]:
            overlays.translate_container(container)
        if call.path == "/system/df" and call.version >= disk_usage.SINCE:
            disk_usage.add_summaries(body)
    return json_response(body, status)


async def _resolve_time_bound(
    call: Call, local: Sequence[api.Task], filters: dict[str, Sequence[str]], name: str
) -> float:
    """Return the creation time of the container that a filter names, or 0 without that filter.

    If it is a host task, the filter is removed from `filters`.
    """
    if name not in filters:
        return 0
    reference, *others = filters[name]
    if others:
        raise HttpError(400, f"invalid filter '{name}': only one container may be given")
    if task := await _resolve(call, local, reference):
        del filters[name]
        return times.seconds(task.meta.created_at)
    if call.host.engine is None:
        raise HttpError(404, f"No such container: {reference}")
    details = await call.host.engine.fetch("GET", f"/containers/{quote(reference, safe='')}/json")
    return parse_nanoseconds(details["Created"], name) / NANO


async def _list_local_tasks(call: Call) -> list[api.Task]:
    """Return the host tasks that have been started on this node."""
    if not call.host.is_manager():
        return local_tasks.started_processes(await local_tasks.read(call.host))
    node_id = str(call.host.report().get("node_id", ""))
    node_tasks = await (await call.cluster()).list(
        "task", node_ids=[node_id], runtimes=["container"]
    )
    return local_tasks.started_processes(node_tasks)


def container_name(task: api.Task) -> str:
    service = task.service_annotations.name or task.service_id
    return f"{service}.{task.slot or task.node_id}.{task.id}"


def _command(task: api.Task) -> list[str]:
    container = task.spec.container
    return [*container.command, *container.args]


def container_labels(task: api.Task) -> dict[str, str]:
    """Return the task's labels, plus those that Docker adds to service containers."""
    prefix = "com.docker.swarm"
    return dict(task.spec.container.labels) | {
        prefix: "",
        f"{prefix}.node.id": task.node_id,
        f"{prefix}.service.id": task.service_id,
        f"{prefix}.service.name": task.service_annotations.name,
        f"{prefix}.task.id": task.id,
        f"{prefix}.task.name": container_name(task),
    }


def _endpoints(task: api.Task) -> JsonObject:
    """Return the task's overlay networks, in the format of NetworkSettings.Networks."""
    endpoints = {}
    for attachment in task.networks:
        for cidr in attachment.addresses[:1]:
            address, _, prefix = ("" if tasks.is_terminal(task) else cidr).partition("/")
            endpoints[attachment.network.spec.annotations.name] = {
                "NetworkID": attachment.network.id,
                "IPAddress": address,
                "IPPrefixLen": int(prefix or 0),
                "Aliases": list(attachment.aliases) or None,
            }
    return endpoints


def _summary(task: api.Task) -> JsonObject:
    since = datetime.fromtimestamp(times.seconds(task.status.timestamp), UTC)
    ago = humanize.naturaldelta(datetime.now(UTC) - since)
    running = tasks.is_running(task)
    ended = f"Exited ({task.status.container.exit_code}) {ago} ago"
    return {
        "Id": task.id,
        "Names": [f"/{container_name(task)}"],
        "Image": "host",
        "ImageID": "",
        "Command": shlex.join(_command(task)),
        "Created": int(times.seconds(task.meta.created_at)),
        "Ports": [],
        "Labels": container_labels(task),
        "State": "running" if running else "exited",
        "Status": f"Up {ago}" if running else ended,
        "HostConfig": {"NetworkMode": "host"},
        "NetworkSettings": {"Networks": _endpoints(task)},
        "Mounts": [],
    }


def _details(task: api.Task) -> JsonObject:
    container, status = task.spec.container, task.status
    running = tasks.is_running(task)
    path, *args = _command(task) or [""]
    changed = format_time(status.timestamp)
    return {
        "Id": task.id,
        "Created": format_time(task.meta.created_at),
        "Path": path,
        "Args": args,
        "State": {
            "Status": "running" if running else "exited",
            "Running": running,
            "Paused": False,
            "Restarting": False,
            "OOMKilled": False,
            "Dead": False,
            "Pid": status.container.pid if running else 0,
            "ExitCode": status.container.exit_code,
            "Error": status.err,
            "StartedAt": changed if running else ZERO_TIME,
            "FinishedAt": ZERO_TIME if running else changed,
        },
        "Image": "host",
        "Name": f"/{container_name(task)}",
        "RestartCount": 0,
        "HostConfig": {"NetworkMode": "host"},
        "Mounts": [],
        "Config": {
            "User": container.user,
            "Tty": container.tty,
            "Env": list(container.env),
            "Cmd": _command(task),
            "Image": "host",
            "WorkingDir": container.dir,
            "Labels": container_labels(task),
        },
        "NetworkSettings": {"Networks": _endpoints(task)},
    }


async def inspect(call: Call, task: api.Task) -> Response:
    return json_response(
        _details(task) | (_SIZES if queries.is_set(call.request.query, "size") else {})
    )


async def container_logs(call: Call, task: api.Task) -> Response:
    return await logs.stream_logs(call, api.LogSelector(task_ids=[task.id]), tty=False)


async def top(call: Call, task: api.Task) -> Response:
    """List the task's processes in the format of `ps -ef`."""
    if (arguments := call.request.query.get("ps_args") or "-ef") != "-ef":
        raise HttpError(400, f"unsupported ps options {arguments!r}: host tasks support only -ef")
    try:
        main_process(task)
        rows = list(_process_rows(UsageReader().list_pids(task)))
    except (psutil.NoSuchProcess, OSError) as error:
        raise HttpError(409, f"container {task.id} is not running") from error
    return json_response({"Titles": _TITLES, "Processes": rows})


def _process_rows(pids: list[int]) -> Iterator[list[str]]:
    for process in map(psutil.Process, pids):
        cpu_seconds = sum(process.cpu_times()[:2])
        yield [
            process.username(),
            str(process.pid),
            str(process.ppid()),
            "0",
            time.strftime("%H:%M", time.localtime(process.create_time())),
            "?",
            time.strftime("%H:%M:%S", time.gmtime(cpu_seconds)),
            shlex.join(process.cmdline()) or process.name(),
        ]


def main_process(task: api.Task) -> psutil.Process:
    """Return the task's process. Raises NoSuchProcess if it has exited or its PID was reused."""
    pid = task.status.container.pid
    if pid > 0 and not tasks.is_terminal(task):
        process = psutil.Process(pid)
        if process.create_time() <= times.seconds(task.status.timestamp) + _CLOCK_SLACK_SECONDS:
            return process
        # Setting the clock shifts start times, but the task's cgroup still identifies it.
        with contextlib.suppress(OSError):
            if task.id in Path(f"/proc/{pid}/cgroup").read_text():
                return process
    raise psutil.NoSuchProcess(pid)


def _parse_signal(name: str) -> int:
    try:
        return host_tasks.stop_signal(name)
    except InvalidArgumentError as error:
        raise HttpError(400, f"invalid signal: {name}") from error


async def kill(call: Call, task: api.Task) -> Response:
    """Signal the main process. If it exits, the service's restart policy applies."""
    number = _parse_signal(call.request.query.get("signal") or "KILL")
    if call.host.is_manager():
        request = SignalRequest(task_ids=[task.id], signal=number).SerializeToString()
        reply = await call_node(await call.host.channel(), task.node_id, "signal", request)
        if reason := decode(SignalReply, reply).errors.get(task.id):
            raise HttpError(409, f"cannot kill container {task.id}: {reason}")
        return Response(status=204)
    try:  # A worker cannot start node calls.
        main_process(task).send_signal(number)
    except psutil.NoSuchProcess as error:
        raise HttpError(409, f"container {task.id} is not running") from error
    return Response(status=204)


async def stop(call: Call, task: api.Task) -> Response:
    """Remove the task, so that its service replaces it.

    The agent uses the service's stop signal and grace period, so overrides are applied first.
    A worker cannot remove tasks, so it only stops the process and the restart policy applies.
    """
    name, timeout = call.request.query.get("signal"), queries.parse_integer(call.request.query, "t")
    is_manager = call.host.is_manager()
    if name or timeout is not None or not is_manager:
        number = _parse_signal(name or task.spec.container.stop_signal)
        seconds = defaults.stop_grace(task.spec) if timeout is None else timeout
        with contextlib.suppress(psutil.NoSuchProcess):
            process = main_process(task)
            process.send_signal(number)
            try:
                async with time_limit(seconds if seconds >= 0 else None):
                    while process.is_running():  # noqa: ASYNC110  not a child, so it is polled
                        await asyncio.sleep(_POLL_SECONDS)
            except TimeoutError:
                process.kill()
    if not is_manager:
        return Response(status=204)
    cluster = await call.cluster()
    if await cluster.get("task", task.id):
        await cluster.call("RemoveTask", api.RemoveTaskRequest(task_id=task.id))
    return Response(status=204)


async def wait(call: Call, task: api.Task) -> Response:
    """Send the headers immediately, and the exit code once the condition is met."""
    condition = call.request.query.get("condition") or "not-running"
    if condition not in _WAIT_CONDITIONS:
        raise HttpError(400, f"invalid condition {condition!r}: use {', '.join(_WAIT_CONDITIONS)}")

    async def body() -> AsyncIterator[bytes]:
        latest = task
        accepts_exit = condition == "not-running"
        async for snapshot in local_tasks.follow(call.host):
            current = next((other for other in snapshot if other.id == task.id), None)
            accepts_exit |= condition == "next-exit" and not tasks.is_terminal(latest)
            latest = current or latest
            if current is None or (accepts_exit and tasks.is_terminal(current)):
                break
        result: JsonObject = {"StatusCode": latest.status.container.exit_code, "Error": None}
        if not tasks.is_terminal(latest):
            message = "the task was removed before its exit code was recorded"
            result = {"StatusCode": -1, "Error": {"Message": message}}
        yield json.dumps(result).encode() + b"\n"

    return Response(headers={"Content-Type": "application/json"}, body=body())


async def _resolve(call: Call, local: Sequence[api.Task], reference: str) -> api.Task | None:
    """Find a host task by ID or name, or by an ID prefix that the engine does not know."""
    reference = reference.removeprefix("/")
    exact = [task for task in local if reference in {task.id, container_name(task)}]
    matching = exact or [task for task in local if task.id.startswith(reference)]
    if len(matching) == 1 and (exact or not await _engine_has_container(call, reference)):
        return matching[0]
    return None


async def _engine_has_container(call: Call, reference: str) -> bool:
    """Return whether the engine has a container with this name or ID prefix."""
    if call.host.engine is None:
        return False
    with contextlib.suppress(UnavailableError):
        status, _ = await call.host.engine.request(
            "GET", f"/containers/{quote(reference, safe='')}/json"
        )
        return status == HTTPStatus.OK
    return False


def with_engine_fallback(handler: Any, fallback: Handler = passthrough.forward) -> Handler:
    """Wrap a host task handler so that requests for other containers go to the engine."""

    async def dispatch(call: Call) -> HandlerResult:
        local = await _list_local_tasks(call)
        if task := await _resolve(call, local, call.params["id"]):
            result: HandlerResult = await handler(call, task)
            return result
        return await fallback(call)

    return dispatch


ROUTES: Final = (
    Route("GET", "/containers/json", list_containers),
    Route("GET", "/containers/{id}/json", with_engine_fallback(inspect, _forward_translated)),
    Route("GET", "/containers/{id}/logs", with_engine_fallback(container_logs)),
    Route("GET", "/containers/{id}/top", with_engine_fallback(top)),
    Route("POST", "/containers/{id}/stop", with_engine_fallback(stop)),
    Route("POST", "/containers/{id}/restart", with_engine_fallback(stop)),
    Route("POST", "/containers/{id}/kill", with_engine_fallback(kill)),
    Route("POST", "/containers/{id}/wait", with_engine_fallback(wait)),
    Route("GET", "/system/df", _forward_translated),
)
