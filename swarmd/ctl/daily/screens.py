"""The screens of `status`, from the manager's or the agent's Program messages."""

import shlex
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from swarmd.ctl.json_client import Fields
from swarmd.ctl.output import words
from swarmd.ctl.output.render import echo_lines, table_lines, wrap_text
from swarmd.ctl.output.table import Colored

_OUTPUT_LINES: Final = 8
_SCREEN_LINES: Final = 22
_MIN_OUTPUT_LINES: Final = 3
_IDLE: Final = ("stopped", "scheduled", "complete", "exited")
_TITLES: Final = ("NAME", "STATE", "UP", "UPTIME", "RESTARTS", "CPU", "MEMORY", "NEXT RUN")


def verdict(programs: Sequence[Fields], problems: Sequence[str], *, is_local: bool) -> str:
    """Answer "is everything all right?". `problems` are those that no program has."""
    programs = [item for item in programs if item.get("is_down") or not item.get("is_endpoint")]
    if down := sorted(program["state"]["name"] for program in programs if program.get("is_down")):
        total, verb = words.counted(len(programs), "program"), "have" if down[1:] else "has"
        problems = [*problems, f"{len(down)} of {total} {verb} a problem: {words.listed(down)}"]
    if problems:
        return ". ".join(problems)
    if is_local and not programs:
        return "swarmd is ready, and runs no programs on this server"
    if not programs:
        return f"No programs yet. Start one with `{words.command('start NAME -- COMMAND')}`"
    counts = Counter(program["state"]["state"] for program in programs)
    if list(counts) == ["stopped"]:
        return f"Nothing is running: {words.counted(len(programs), 'program')} stopped"
    (state, count), *others = sorted(counts.items(), key=lambda item: (item[0] != "running", item))
    parts = (f"{words.counted(count, 'program')} {state}", *(f"{n} {name}" for name, n in others))
    return f"No problems{' on this server' * is_local}: {', '.join(parts)}"


def show_table(programs: Sequence[Fields]) -> None:
    """Print a row for each program, and the cause below each one that has a problem."""
    ordered = sorted(programs, key=lambda program: program["state"]["name"])
    rows = list(map(_row, ordered))
    used = [index for index in range(len(_TITLES)) if any(row[index] for row in rows)]
    if rows:
        echo_lines(
            "",
            *table_lines(
                [_TITLES[index] for index in used],
                [[row[index] for index in used] for row in rows],
                optional_columns=("CPU", "NEXT RUN", "MEMORY", "UPTIME", "RESTARTS"),
                notes=[wrap_text(_cause(item), "  ", max_lines=2) for item in ordered],
            ),
        )


def _row(program: Fields) -> tuple[str, ...]:
    state, since, due = program["state"], program.get("up_since"), program.get("next_run_at")
    color = "red" if program.get("is_down") else "green" if state["state"] == "running" else ""
    is_idle = state["state"] in _IDLE or not state.get("desired")
    return (
        state["name"],
        Colored(state["state"], color),
        "-" if is_idle else f"{state.get('running', 0)}/{state['desired']}",
        words.span(time.time() - since) if since else "-",
        str(state.get("restarts", 0)),
        *_usage(program.get("details", {})),
        words.clock(due).removesuffix(":00") if due else "",
    )


def _usage(details: Fields) -> tuple[str, str]:
    if not (memory := details.get("memory_bytes")):
        return "", ""
    return f"{details.get('cpu_percent', 0):.1f}%", f"{memory / (1 << 20):.1f} MiB"


def _cause(program: Fields) -> str:
    state = program["state"]
    if not program.get("is_down"):
        return ""
    if not program.get("has_crashed"):
        return words.brief_error(state.get("reason", "it has not started yet"))
    failure = state["last_failure"]
    text = f"{words.brief_error(failure.get('err', 'failed'))} at {words.clock(failure['at'])}"
    if (seconds := state.get("next_start_at", 0) - time.time()) >= 1:
        text += f", next start in {words.span(seconds)}"
    elif state["state"] == "paused":
        text += " paused its update"
    elif state["state"] == "failed" and not state.get("has_schedule"):
        text += ", not restarted"
    return ": ".join(filter(None, (text, program.get("said"))))


def show_program(program: Fields) -> None:
    """Print one screen about one program."""
    lines = [*wrap_text(_headline(program)), *wrap_text(_cause(program), "  ", max_lines=3)]
    if "details" in program:
        lines.append("")
        for title, text in _facts(program):
            lines += wrap_text(text, f"{title:<10}", max_lines=2)
    count = max(_MIN_OUTPUT_LINES, min(_OUTPUT_LINES, _SCREEN_LINES - len(lines) - 1))
    if output := program.get("details", {}).get("output", [])[-count:]:
        lines.append("")
    for line in output:
        prefix = f"{words.clock(line['at'])} | "
        lines += wrap_text(line["text"].expandtabs(), prefix, max_lines=1)
    echo_lines(*lines)


def _headline(program: Fields) -> str:
    state = program["state"]
    parts = [f"{state['name']}: {state['state']}"]
    if state["state"] == "running" and (since := program.get("up_since")):
        parts[0] += f" since {words.clock(since)} ({words.span(time.time() - since)})"
    if state.get("desired", 0) > 1:
        parts.append(f"{state.get('running', 0)} of {state['desired']} replicas up")
    if restarts := state.get("restarts"):
        parts.append(words.counted(restarts, "restart"))
    for title, key in (("last", "last_run_at"), ("next", "next_run_at")):
        if key in program:
            parts.append(f"{title} run at {words.clock(program[key])}")
    return ", ".join(parts)


def _facts(program: Fields) -> Iterator[tuple[str, str]]:
    """Yield the title and text of each line. A line without text is left out."""
    state, details = program["state"], program["details"]
    yield "Image", details.get("image", "")
    yield "Command", shlex.join(details.get("command", ())).replace(words.LITERAL_BRACES, "{{")
    places = (
        ("as", details.get("user")),
        ("in", details.get("directory")),
        ("on", words.listed(details.get("hosts", ()))),
    )
    yield "Runs", ", ".join(f"{word} {value}" for word, value in places if value)
    yield "Ports", ", ".join(map(str, details.get("ports", ())))
    release = f"{details['release']}, deployed at {words.clock(details.get('deployed_at', 0))}"
    yield "Release", release + (f" by {details['author']}" if "author" in details else "")
    for name, count in sorted(state.get("other_releases", {}).items()):
        yield "", f"{words.counted(count, 'replica')} still on {name}"
    cpu, memory = _usage(details)
    yield "Usage", memory and f"{cpu} CPU, {memory}"
    if kills := details.get("oom_kills"):
        from swarmd.system import oom_kills  # noqa: PLC0415 - rarely needed

        yield "", oom_kills.describe(kills)
    others = (item for item in state.get("replicas", ()) if item["state"] != "running")
    replicas = [f"{state['name']}.{r['slot']} {r['state']}" for r in others if "slot" in r]
    yield "Replicas", ", ".join(replicas) if state.get("desired", 0) > 1 else ""
    for index, event in enumerate(details.get("exits", ())):
        text = f"{words.clock(event['entry']['at'])} {words.event_details(event)}"
        yield "" if index else "Exits", text
    if "exits" not in details and (failure := state.get("last_failure")):  # before an upgrade
        yield "Exits", f"{words.clock(failure['at'])} {words.brief_error(failure.get('err', ''))}"
