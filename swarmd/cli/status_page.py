"""Render the output of `swarmd status` for an 80-column terminal."""

import time
from collections.abc import Callable
from typing import Any, Final, NoReturn

import click
from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from swarmd.system import oom_kills

# Display text for values and keys of `swarmd status --json`.
_QUORUM_STATES: Final = {
    "leads": "etcd leader",
    "follows": "etcd follower",
    "learns": "etcd learner",
    "none: waits for the other managers": "none: waiting for the other managers",
}
_QUORUM_LABELS: Final = {"away": "unreachable"}
_PIPE_WIDTH: Final = 10_000
_MEBIBYTE: Final = 1 << 20
_SHORT_ID: Final = 12
_STYLES: Final = {
    "ready": "green",
    "RUNNING": "green",
    "STARTING": "yellow",
    "BACKOFF": "red",
    "FATAL": "red",
    "degraded": "red",
    **dict.fromkeys(("failing", "failed", "unhealthy", "unreachable", "overdue", "pending"), "red"),
    "backoff": "red",
    "waiting": "yellow",
    "starting": "yellow",
    "locked": "yellow",
}


def watch(gather: Callable[[], dict[str, Any]], seconds: float, *, ended: bool) -> NoReturn:
    """Redraw the page until Ctrl+C."""
    with Live(_render(gather(), ended=ended), console=_console(), auto_refresh=False) as live:
        while True:
            time.sleep(seconds)
            live.update(_render(gather(), ended=ended), refresh=True)


def show(facts: dict[str, Any], *, ended: bool) -> None:
    """Print the status, including exited tasks if `ended` is set."""
    console = _console()
    with console.capture() as captured:
        console.print(_render(facts, ended=ended))
    # Remove the padding that tables add after their last column.
    click.echo("\n".join(line.rstrip() for line in captured.get().splitlines()), color=True)


def _console() -> Console:
    """Create a console that wraps lines only on a terminal."""
    console = Console(highlight=False)
    if not console.is_terminal:
        console.width = _PIPE_WIDTH
    return console


def _render(facts: dict[str, Any], *, ended: bool) -> Group:
    parts: list[Any] = [_summary(facts)]
    if facts["services"]:
        parts += ["", _services(facts["services"]), *_failures(facts["services"])]
        parts += [
            Text(f"  {row['name']}: {oom_kills.describe(row['oom_kills'])}")
            for row in facts["services"]
            if row["oom_kills"]
        ]
    if not_working := facts.get("not_working"):
        parts += ["", _not_working(not_working)]
    if facts["processes"]:
        parts += ["", _processes(facts["processes"])]
    visible = [task for task in facts["tasks"] if ended or not task["ended"]]
    if visible:
        parts += ["", _tasks(visible)]
    if hidden := len(facts["tasks"]) - len(visible):
        parts += [f"{hidden} exited (not shown): use `swarmd status --all`"]
    return Group(*parts)


def _summary(facts: dict[str, Any]) -> Table:
    node = facts["node"]
    role = node["role"] + (", leader" if node.get("leader") else "")
    table = Table.grid(padding=(0, 2))
    state = Text(facts["state"], style=_STYLES.get(facts["state"], ""))
    pairs = {
        "state": state if not facts["reason"] else Text.assemble(state, f": {facts['reason']}"),
        "node": " ".join(filter(None, (node["id"], node.get("hostname", "")))),
        "role": ", ".join(filter(None, (role, node.get("availability", "")))),
        "version": _version(facts["versions"]),
        "manager": node.get("manager", ""),
        "quorum": _quorum(facts["quorum"]),
        "networks": _networks(facts.get("networks", "")),
        "ports": _ports(facts.get("ports", "")),
        "exposed": facts.get("exposed", ""),
        "warnings": "\n".join([*facts.get("warnings", ()), *node.get("warnings", ())]),
        "local restarts": str(facts.get("local_restarts") or ""),
        "unit": _unit(facts.get("unit")),
        "control": facts["control_api"],
        "state dir": facts["state_dir"],
    }
    for name, value in pairs.items():
        if value:
            table.add_row(name, Text(value) if isinstance(value, str) else value)
    return table


def _unit(unit: dict[str, Any] | None) -> str:
    if unit is None:
        return ""
    boot = "enabled" if unit["enabled"] else "not started at boot (`systemctl enable swarmd`)"
    return f"{unit['name']}: {unit['state']}, {boot}"


def _version(versions: dict[str, str]) -> str:
    """Format the parent's version, followed by any processes that run a different one."""
    parent = versions.get("swarmd", "")
    others = [
        f"{name} {version or 'before 0.2'}"
        for name, version in versions.items()
        if version != parent
    ]
    return f"{parent} ({', '.join(others)})" if others else parent


def _ports(status: str) -> str:
    return f"not open on this node: {status}" if status else ""


def _networks(status: str) -> str:
    """Format the reason that overlay networks are unavailable, if they are."""
    return "" if status in ("", "carried") else f"overlay networks unavailable: {status}"


def _quorum(facts: dict[str, str]) -> str:
    """Format the role and health of this manager's etcd member."""
    details = {_QUORUM_LABELS.get(name, name): value for name, value in facts.items()}
    state = details.pop("quorum", "")
    role = _QUORUM_STATES.get(state, state)
    return "; ".join(
        filter(None, (role, *(f"{name} {value}" for name, value in details.items() if value)))
    )


def _services(services: list[dict[str, Any]]) -> Table:
    table = _table("SERVICE", "RUNNING", "RESTARTS", "CPU", "MEMORY", "LAST FAILURE")
    for row in services:
        table.add_row(
            row["name"],
            f"{row['running']}/{row['wanted']}",
            str(row["restarts"]),
            *_usage(row),
            _failure(row["last_failure"]),
        )
    return table


def _failure(failure: dict[str, Any] | None) -> str:
    if failure is None:
        return ""
    cause = failure.get("cause", "").removeprefix("killed by ") or f"exit {failure['exit_code']}"
    return f"{cause}, {_duration(time.time() - failure['at'])} ago"


def _failures(services: list[dict[str, Any]]) -> list[Text]:
    """Format the last output line of each failed service, truncated to the terminal width."""
    return [
        Text(f"  {row['name']}: {row['last_failure']['said']}", no_wrap=True, overflow="ellipsis")
        for row in services
        if row["last_failure"] and row["last_failure"]["said"]
    ]


def _not_working(rows: list[dict[str, Any]]) -> Table:
    """Format one line for the replicas of a service that have the same reason."""
    groups: dict[tuple[str, str, str], list[int]] = {}
    for row in rows:
        groups.setdefault((row["service"], row["state"], row["reason"]), []).append(row["slot"])
    table = _table("NOT WORKING", "STATE")
    table.add_column("REASON", overflow="fold")
    for (service, state, reason), slots in groups.items():
        suffix = f" ({len(slots)} replicas)" if slots[1:] else f".{slots[0]}" * bool(slots[0])
        table.add_row(service + suffix, Text(state, style=_STYLES.get(state, "")), Text(reason))
    return table


def _processes(rows: list[dict[str, Any]]) -> Table:
    table = _table("PROCESS", "STATE", "PID", "UPTIME", "RESTARTS", "CPU", "MEMORY", "")
    for row in rows:
        state = Text(row["state"], style=_STYLES.get(row["state"], ""))
        uptime = _duration(row["uptime_seconds"])
        restarts = str(row["restarts"])
        table.add_row(
            row["name"],
            state,
            str(row["pid"] or "-"),
            uptime,
            restarts,
            *_usage(row),
            row["reason"],
        )
    return table


def _tasks(rows: list[dict[str, Any]]) -> Table:
    table = _table("TASK", "ID", "STATE", "PID", "UPTIME", "CPU", "MEMORY")
    for row in rows:
        state = Text(_task_state(row), style=_STYLES.get(row["state"], ""))
        uptime = _duration(row["uptime_seconds"])
        short_id = row["id"][:_SHORT_ID]
        table.add_row(row["task"], short_id, state, str(row["pid"] or "-"), uptime, *_usage(row))
    return table


def _task_state(row: dict[str, Any]) -> str:
    if row["exit_code"] is not None:
        return f"exit {row['exit_code']}"
    return "waiting" if row["state"] == "STOPPED" and not row["ended"] else str(row["state"])


def _table(first: str, *names: str) -> Table:
    table = Table(box=None, pad_edge=False, header_style="bold")
    table.add_column(first, overflow="fold")
    for name in names:
        table.add_column(name, no_wrap=bool(name), overflow="fold")
    return table


def _usage(row: dict[str, Any]) -> tuple[str, str]:
    cpu, memory = row["cpu_percent"], row["memory_bytes"]
    return (
        "-" if cpu is None else f"{cpu:.1f} %",
        "-" if memory is None else f"{memory / _MEBIBYTE:.1f} MiB",
    )


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    return (f"{days} d " if days else "") + f"{hours}:{minutes:02}:{rest:02}"
