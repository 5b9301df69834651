"""Print the node, its processes and its tasks, for `swarmd status --all`."""

from typing import Any, Final

import click

from swarmd.ctl.output.render import echo_wrapped, show_table

# Display text for values and keys of `swarmd status --json`.
_QUORUM_STATES: Final = {
    "leads": "etcd leader",
    "follows": "etcd follower",
    "learns": "etcd learner",
    "none: waits for the other managers": "none: waiting for the other managers",
}
_QUORUM_LABELS: Final = {"away": "unreachable"}
_MEBIBYTE: Final = 1 << 20
_SHORT_ID: Final = 12


def show(facts: dict[str, Any]) -> None:
    click.echo()
    summary = {name: value for name, value in _summary(facts).items() if value}
    for name, value in summary.items():
        echo_wrapped(value, name.ljust(max(map(len, summary)) + 2))
    if facts["processes"]:
        click.echo()
        titles = ("process", "state", "PID", "uptime", "CPU", "memory", "restarts", "")
        show_table(
            titles,
            (
                (row["name"], row["state"], *_figures(row), row["restarts"], row["reason"])
                for row in facts["processes"]
            ),
        )
    if facts["tasks"]:
        click.echo()
        show_table(
            ("task", "ID", "state", "PID", "uptime", "CPU", "memory"),
            (
                (row["task"], row["id"][:_SHORT_ID], _task_state(row), *_figures(row))
                for row in facts["tasks"]
            ),
            optional_columns=("ID", "UPTIME"),
        )


def _summary(facts: dict[str, Any]) -> dict[str, str]:
    node, proxy = facts["node"], facts.get("proxy")
    role = node["role"] + (", leader" if node.get("leader") else "")
    return {
        "state": facts["state"],
        "node": " ".join(filter(None, (node["id"], node.get("hostname", "")))),
        "role": ", ".join(filter(None, (role, node.get("availability", "")))),
        "version": _version(facts["versions"]),
        "manager": node.get("manager", ""),
        "quorum": _quorum(facts["quorum"]),
        "networks": _networks(facts.get("networks", "")),
        "proxy": f"nginx (PID {proxy['pid']}) listens on ports 80 and 443" if proxy else "",
        "local restarts": str(facts.get("local_restarts") or ""),
        "unit": _unit(facts.get("unit")),
        "control": facts["control_api"],
        "state dir": facts["state_dir"],
    }


def _unit(unit: dict[str, Any] | None) -> str:
    if unit is None:
        return ""
    boot = "enabled" if unit["enabled"] else "not started at boot (see `swarmd doctor`)"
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


def _task_state(row: dict[str, Any]) -> str:
    if row["exit_code"] is not None:
        return f"exit {row['exit_code']}"
    return "waiting" if row["state"] == "STOPPED" and not row["ended"] else str(row["state"])


def _figures(row: dict[str, Any]) -> tuple[str, ...]:
    cpu, memory = row["cpu_percent"], row["memory_bytes"]
    return (
        str(row["pid"] or "-"),
        _duration(row["uptime_seconds"]),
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
