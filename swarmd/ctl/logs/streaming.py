"""Subscribe to the logs that the flags select, and print them.

Each line is prefixed with its task, and a task's stderr is written to stderr. If some logs are
unavailable, the command prints the rest, reports the error and exits with a non-zero status.
"""

import math
import re
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import times
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.reconnection import wait_for_manager
from swarmd.ctl.client.resolve import display_name, list_all, list_tasks
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.logs.buffering import suggest_unbuffered
from swarmd.ctl.logs.printers import JsonPrinter, TextPrinter, create_printer
from swarmd.ctl.logs.sources import Sources, find_sources
from swarmd.ctl.logs.times import parse_time
from swarmd.errors import ExitStatus
from swarmd.rpc.log_streams import in_order
from swarmd.rules.runtime import log_blocks, task_logs
from swarmd.rules.runtime.log_order import ReplicaTails
from swarmd.rules.runtime.log_positions import LogPositions

_DELIVERY_SECONDS: Final = 2.0  # for lines written just before --until
_NO_LINES: Final = -1  # see _parse_tail
_BUFFERING_HINT: Final = "the program may be buffering its output"
_STREAMS: Final = {
    "stdout": api.LogStream.LOG_STREAM_STDOUT,
    "stderr": api.LogStream.LOG_STREAM_STDERR,
}
_OPTIONS: Final = (
    click.option("-f", "--follow", is_flag=True, help="Keep streaming new output"),
    click.option(
        "-n",
        "--tail",
        "--lines",
        "tail",
        default="all",
        show_default=True,
        help="Number of recent lines to show for each task, or for each replica of a program",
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


async def show_logs(
    control: Control, kinds: Sequence[str], names: Sequence[str], **flags: Any
) -> int:
    """Print logs and return the exit status. Each name is looked up in `kinds`, in order."""
    import asyncio  # noqa: PLC0415 - deferred for startup time

    from swarmd.common.concurrency import first_of  # noqa: PLC0415

    sources = await find_sources(control, kinds, names)
    services, tasks = sources.services, sources.tasks
    task_ids = [*(task.id for task in tasks), *sources.removed]
    is_daily = "program" in kinds
    awaits_new = is_daily and flags["follow"] and not flags["until"]
    if not (services or task_ids):
        click.echo("no programs yet", err=True)
        if not awaits_new:
            return 0
    selector = api.LogSelector(service_ids=services, task_ids=task_ids)
    request = api.SubscribeLogsRequest(selector=selector, options=subscription_options(flags))
    request.options.follow &= bool(services or tasks)  # removed tasks write nothing more
    if request.options.follow:
        await _warn_about_down_nodes(control, list(services), tasks)
    has_tail = is_daily and request.options.tail < _NO_LINES and not sources.has_task_ids
    tails = await _create_tails(control, sources, int(flags["tail"])) if has_tail else None
    is_whole = not (flags["since"] or flags["until"] or flags["streams"])
    explains = is_whole and flags["output_format"] == "text" and (is_daily or sys.stderr.isatty())
    if explains and request.options.follow:
        await suggest_unbuffered(control, services)
    printer = create_printer(control, services, flags, is_daily=is_daily)
    resumes = request.options.follow and (is_daily or control.settings.hosts)
    positions = LogPositions(request.options, time.time_ns()) if resumes else None
    has_sources = services or task_ids
    streams = [_print_logs(control, request, printer, tails, positions)] if has_sources else []
    if awaits_new:
        streams.append(_print_new(control, names, request, printer))
    try:
        printed = await first_of(*streams)
    except asyncio.CancelledError:  # Ctrl+C is the usual way to stop --follow
        return ExitStatus.INTERRUPTED
    finally:
        printer.close()
    if services and not flags["follow"] and sys.stderr.isatty():
        await _note_down_nodes(control)
    if printed or (explains and await suggest_unbuffered(control, services)):
        return 0
    if sys.stderr.isatty():
        hint = " in this period" if flags["since"] or flags["until"] else f"; {_BUFFERING_HINT}"
        click.echo(f"no output from {', '.join(names) or 'any program'}{hint}", err=True)
    return 0


async def _create_tails(control: Control, sources: Sources, count: int) -> ReplicaTails:
    service_ids = list(sources.services)
    of_services = await list_tasks(control, service_ids=service_ids) if service_ids else []
    return ReplicaTails(count, [*sources.tasks, *of_services], time.time)


async def _print_new(
    control: Control,
    names: Sequence[str],
    first: api.SubscribeLogsRequest,
    printer: TextPrinter | JsonPrinter,
) -> bool:
    """Print all lines of the services that are created later, in one more subscription."""
    from swarmd.ctl.logs import new_services  # noqa: PLC0415 - loads gRPC

    options = api.LogSubscriptionOptions(follow=True, streams=first.options.streams)
    positions = LogPositions(options, time.time_ns())

    async def show(service_ids: set[str]) -> None:
        positions.rewind(options)
        selector = api.LogSelector(service_ids=service_ids)
        request = api.SubscribeLogsRequest(selector=selector, options=options)
        await _print_logs(control, request, printer, None, positions)

    await new_services.follow(control, names, first.selector.service_ids, show)
    return True


async def _print_logs(
    control: Control,
    request: api.SubscribeLogsRequest,
    printer: TextPrinter | JsonPrinter,
    tails: ReplicaTails | None,
    positions: LogPositions | None,
) -> bool:
    """Print the available lines before raising any error. Return whether there were any.

    With `positions`, continue after a restart of the manager.
    """
    from grpc import StatusCode, aio  # noqa: PLC0415 - deferred for startup time

    follow, (_, until) = request.options.follow, task_logs.time_range(request.options)
    is_limited = follow and until < math.inf
    printed = False
    log_blocks.accept(request.options)
    while True:
        timeout = max(0, until - time.time()) + _DELIVERY_SECONDS if is_limited else None
        try:
            responses = control.logs.SubscribeLogs(request, timeout=timeout)
            async for passages in in_order(responses, follow=follow, tails=tails):
                due = positions.omit_replayed(passages) if positions else passages
                if until < math.inf:
                    due = [passage for passage in due if passage.nanos / times.NANOS <= until]
                printed |= bool(due)
                await printer.show(due)
                if positions:
                    positions.record(due)
                printer.flush()
        except aio.AioRpcError as error:
            if is_limited and error.code() is StatusCode.DEADLINE_EXCEEDED:
                return printed
            if positions is None:
                raise
            printer.flush()
            await wait_for_manager(control, error)
            positions.rewind(request.options)
            tails = None
        else:
            return printed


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
            warn(f"{display_name(node)} is down")


async def _note_down_nodes(control: Control) -> None:
    """Mention down nodes, which the manager skips if they have no task of the service."""
    nodes = await list_all(control, "node")
    down = sum(node.status.state == api.NodeStatus.State.DOWN for node in nodes)
    if down:
        count = "1 server is" if down == 1 else f"{down} servers are"
        click.echo(f"Note: {count} down; logs of earlier runs there are not shown", err=True)
