"""The `swarmctl service logs` command, and the code that all log commands share.

Each line is prefixed with its task, and a task's stderr is written to stderr. If some logs are
unavailable, the command prints the rest, reports the error and exits with a non-zero status.
"""

import itertools
import json
import math
import re
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, BinaryIO, Final
from urllib.parse import quote

import click

from swarmd import api
from swarmd.api import times
from swarmd.api.runtime import task_logs
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.reconnection import wait_for_manager
from swarmd.ctl.client.resolve import NameCache, display_name, list_all, list_tasks
from swarmd.ctl.commands.service.log_order import in_order
from swarmd.ctl.commands.service.log_resume import LogPositions
from swarmd.ctl.commands.service.log_sources import find_sources
from swarmd.ctl.commands.service.log_times import parse_time
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.render import use_color
from swarmd.ctl.output.table import printable
from swarmd.errors import ExitStatus

_COLORS: Final = ("cyan", "yellow", "green", "magenta", "blue", "bright_cyan", "bright_yellow")
_SHORT_ID_LENGTH: Final = 12
_DELIVERY_SECONDS: Final = 2.0  # for lines written just before --until
_STDERR: Final = api.LogStream.LOG_STREAM_STDERR
_BUFFERING_HINT: Final = "the program may be buffering its output (for Python, use -u)"
_STREAMS: Final = {"stdout": api.LogStream.LOG_STREAM_STDOUT, "stderr": _STDERR}

_OPTIONS: Final = (
    click.option("-f", "--follow", is_flag=True, help="Keep streaming new output"),
    click.option(
        "-n",
        "--tail",
        default="all",
        show_default=True,
        help="Number of recent lines to show per task",
    ),
    click.option(
        "--since", help="Show logs after a time (e.g. 10m, 03:00, yesterday, 2026-01-31T08:00)"
    ),
    click.option("--until", help="Show logs before a time, in the same formats as --since"),
    click.option("-t", "--timestamps", is_flag=True, help="Prefix each line with its timestamp"),
    click.option("--raw", is_flag=True, help="Omit the task and node prefix"),
    click.option("--no-task-ids", is_flag=True, help="Omit task IDs from the prefix"),
    click.option("--no-trunc", is_flag=True, help="Show full task IDs"),
    click.option("--no-resolve", is_flag=True, help="Show IDs instead of names"),
    click.option("--details", is_flag=True, help="Show attributes added by the log driver"),
    click.option(
        "--stream",
        "streams",
        multiple=True,
        type=click.Choice(tuple(_STREAMS)),
        help="Show only this output stream",
    ),
    click.option(
        "--format",
        "output_format",
        type=click.Choice(("text", "json")),
        default="text",
        help="Output format; json prints one object per line",
    ),
)


def logs_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the flags that all log commands share."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


@click.command(cls=SwarmCommand, examples="swarmctl service logs --follow --tail 20 web")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@logs_options
@with_control
async def logs(control: Control, names: tuple[str, ...], **flags: Any) -> int:
    """Show the logs of services or tasks"""
    return await show_logs(control, ["service", "task"], names, **flags)


async def show_logs(
    control: Control, kinds: Sequence[str], names: Sequence[str], **flags: Any
) -> int:
    """Print logs and return the exit status. Each name is looked up in `kinds`, in order."""
    import asyncio  # noqa: PLC0415 - deferred for startup time

    sources = await find_sources(control, kinds, names)
    services, tasks = sources.services, sources.tasks
    task_ids = [*(task.id for task in tasks), *sources.removed]
    selector = api.LogSelector(service_ids=services, task_ids=task_ids)
    request = api.SubscribeLogsRequest(selector=selector, options=subscription_options(flags))
    request.options.follow &= bool(services or tasks)  # removed tasks write nothing more
    if request.options.follow:
        await _warn_about_down_nodes(control, list(services), tasks)
    printer = _create_printer(control, services, flags)
    try:
        printed = await _print_logs(control, request, printer)
    except asyncio.CancelledError:  # Ctrl+C is the usual way to stop --follow
        return ExitStatus.INTERRUPTED
    finally:
        printer.close()
    if services and not flags["follow"] and sys.stderr.isatty():
        await _note_down_nodes(control)
    if not printed and sys.stderr.isatty():
        hint = " in this period" if flags["since"] or flags["until"] else f"; {_BUFFERING_HINT}"
        click.echo(f"no output from {', '.join(names)}{hint}", err=True)
    return 0


async def _print_logs(
    control: Control, request: api.SubscribeLogsRequest, printer: "TextPrinter | JsonPrinter"
) -> bool:
    """Print the available lines before raising any error. Return whether there were any."""
    from grpc import StatusCode, aio  # noqa: PLC0415 - deferred for startup time

    follow, (_, until) = request.options.follow, task_logs.time_range(request.options)
    is_limited = follow and until < math.inf
    resumes = follow and bool(control.settings.hosts)
    positions = LogPositions(request.options, time.time_ns()) if resumes else None
    printed = False
    while True:
        timeout = max(0, until - time.time()) + _DELIVERY_SECONDS if is_limited else None
        try:
            responses = control.logs.SubscribeLogs(request, timeout=timeout)
            async for messages in in_order(responses, follow=follow):
                for message in messages:
                    is_due = until == math.inf or times.seconds(message.timestamp) <= until
                    if is_due and not (positions and positions.is_replayed(message)):
                        printed = True
                        await printer.show(message)
                        if positions:
                            positions.record(message)
                printer.flush()
        except aio.AioRpcError as error:
            if is_limited and error.code() is StatusCode.DEADLINE_EXCEEDED:
                return printed
            if positions is None:
                raise
            printer.flush()
            await wait_for_manager(control, error)
            positions.rewind(request.options)
        else:
            return printed


def _create_printer(
    control: Control, service_names: Mapping[str, str], flags: dict[str, Any]
) -> "TextPrinter | JsonPrinter":
    if flags["output_format"] == "json":
        return JsonPrinter()
    prefixes = PrefixFormatter(
        control,
        timestamps=flags["timestamps"],
        raw=flags["raw"],
        with_ids=not flags["no_task_ids"],
        full_ids=flags["no_trunc"],
        resolve_names=not (flags["no_resolve"] or control.settings.no_resolve),
        details=flags["details"],
        service_names=service_names,
    )
    return TextPrinter(prefixes)


def subscription_options(flags: dict[str, Any]) -> api.LogSubscriptionOptions:
    """Convert the flags to log subscription options, or raise BadParameter."""
    options = api.LogSubscriptionOptions(
        follow=flags["follow"],
        tail=_parse_tail(flags["tail"]),
        streams=[_STREAMS[name] for name in flags["streams"]],
    )
    now = time.time()
    if flags["since"]:
        options.since.CopyFrom(parse_time(flags["since"], now, "--since"))
    if flags["until"]:
        until = parse_time(flags["until"], now, "--until")
        if until.ToNanoseconds() < options.since.ToNanoseconds():
            raise click.BadParameter(
                f"{flags['until']!r} is earlier than --since {flags['since']!r}",
                param_hint="--until",
            )
        task_logs.set_until(options, until)
        options.follow &= times.seconds(until) > now
    return options


def _parse_tail(text: str) -> int:
    """Convert --tail to the API's encoding: 0 means all lines, and -n the last n - 1 lines."""
    if text == "all":
        return 0
    if not re.fullmatch(r"\d{1,18}", text):
        raise click.BadParameter(f"{text!r} is neither a number nor all", param_hint="--tail")
    return -int(text) - 1


async def _warn_about_down_nodes(
    control: Control, services: Sequence[str], tasks: Sequence[api.Task]
) -> None:
    """Warn about down nodes up front. The manager reports them only when the stream ends."""
    tasks = [*tasks, *(await list_tasks(control, service_ids=services) if services else ())]
    node_ids = {task.node_id for task in tasks if task.desired_state <= api.TaskState.RUNNING}
    for node in await list_all(control, "node"):
        if node.id in node_ids and node.status.state == api.NodeStatus.State.DOWN:
            click.echo(f"Warning: node {display_name(node)} ({node.id}) is down", err=True)


async def _note_down_nodes(control: Control) -> None:
    """Mention down nodes, which the manager skips if they have no task of the service."""
    nodes = await list_all(control, "node")
    down = sum(node.status.state == api.NodeStatus.State.DOWN for node in nodes)
    if down:
        count = "1 node is" if down == 1 else f"{down} nodes are"
        click.echo(f"Note: {count} down; logs of removed tasks there are not shown", err=True)


class PrefixFormatter:
    """A formatter for log line prefixes. On a terminal, it assigns a color to each task."""

    def __init__(
        self,
        control: Control,
        *,
        timestamps: bool,
        raw: bool,
        with_ids: bool,
        full_ids: bool,
        resolve_names: bool = True,
        details: bool = False,
        service_names: Mapping[str, str],
    ) -> None:
        self._service_names = service_names
        self._control = control
        self._resolve_names = resolve_names
        self._details = details
        self._names = NameCache(control)
        self._timestamps = timestamps
        self._raw = raw
        self._with_ids = with_ids
        self._id_length = None if full_ids else _SHORT_ID_LENGTH
        self._colors = itertools.cycle(_COLORS if use_color() else ("",))
        self._cache: dict[str, tuple[str, str]] = {}
        self._width = 0

    async def format(self, message: api.LogMessage) -> bytes:
        """Return the message's prefix: its timestamp, source and attributes, as enabled."""
        timestamp = f"{message.timestamp.ToJsonString()} " if self._timestamps else ""
        source = "" if self._raw else await self._format_source(message)
        return (
            timestamp + source + (_format_attributes(message) if self._details else "")
        ).encode()

    async def _format_source(self, message: api.LogMessage) -> str:
        context = message.context
        if context.task_id not in self._cache:
            text = await self._source_name(context, task_logs.removed_slot(message))
            self._cache[context.task_id] = text, next(self._colors)
            self._width = max(self._width, len(text))
        text, color = self._cache[context.task_id]
        padded = f"{text:<{self._width}} |"
        return (click.style(padded, fg=color) if color else padded) + " "

    async def _source_name(self, context: api.LogContext, removed_slot: int | None) -> str:
        """Return SERVICE.SLOT.TASK@NODE, falling back to IDs if names are unavailable."""
        nodes = await self._names.by_id("node") if self._resolve_names else {}
        task = await self._task_name(context, removed_slot)
        if self._with_ids and self._resolve_names:
            task += f".{context.task_id[: self._id_length]}"
        return printable(f"{task}@{nodes.get(context.node_id, context.node_id)}")

    async def _task_name(self, context: api.LogContext, removed_slot: int | None) -> str:
        if not self._resolve_names:
            return context.task_id
        if removed_slot is not None:
            names = self._service_names
            if context.service_id not in names:
                names = await self._names.by_id("service")
            service = names.get(context.service_id, context.service_id)
            return f"{service}.{removed_slot or context.node_id}"
        filters = api.ListTasksRequest.Filters(id_prefixes=[context.task_id])
        response = await self._control.api.ListTasks(api.ListTasksRequest(filters=filters))
        if response.tasks:
            return display_name(response.tasks[0])
        return context.service_id or "task"  # the task has been removed


def _format_attributes(message: api.LogMessage) -> str:
    pairs = sorted(
        f"{quote(key)}={quote(value)}" for key, value in task_logs.details(message).items()
    )
    return ",".join(pairs) + " " if pairs else ""


class TextPrinter:
    """A log printer that terminates a partial line before printing another task's output."""

    def __init__(self, prefixes: PrefixFormatter) -> None:
        self._prefixes = prefixes
        self._partial_lines: dict[BinaryIO, str] = {}  # task ID of each unterminated line
        self._stream: BinaryIO | None = None

    async def show(self, message: api.LogMessage) -> None:
        """Print a message. Raise BrokenPipeError if the reader has closed the stream."""
        out = (sys.stderr if message.stream == _STDERR else sys.stdout).buffer
        task_id = message.context.task_id
        if out is not self._stream:
            self.flush()
            self._stream = out
        if any(other != task_id for other in self._partial_lines.values()):
            self.close()  # both streams, because they usually share a terminal or a file
        if self._partial_lines.pop(out, None) is None:
            out.write(await self._prefixes.format(message))
        out.write(message.data)
        if not message.data.endswith(b"\n"):
            self._partial_lines[out] = task_id

    def flush(self) -> None:
        sys.stdout.flush()
        sys.stderr.flush()

    def close(self) -> None:
        """Terminate any partial lines and flush the output."""
        for out in self._partial_lines:
            out.write(b"\n")
        self._partial_lines.clear()
        self.flush()


class JsonPrinter:
    """A log printer that writes one JSON object per message to stdout."""

    async def show(self, message: api.LogMessage) -> None:
        context = message.context
        record = {
            "time": message.timestamp.ToJsonString(),
            "service_id": context.service_id,
            "task_id": context.task_id,
            "node_id": context.node_id,
            "stream": "stderr" if message.stream == _STDERR else "stdout",
            "text": message.data.decode(errors="replace"),
        }
        sys.stdout.write(json.dumps(record, ensure_ascii=False) + "\n")

    def flush(self) -> None:
        sys.stdout.flush()

    def close(self) -> None:
        self.flush()
