"""The screens of `status`, from the manager's or the agent's Program messages."""

import shlex
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from swarmd.ctl.json_messages import Details, Program
from swarmd.ctl.output.render import echo_lines, table_lines, wrap_text
from swarmd.ctl.output.table import Colored
from swarmd.rules.display import commits, words

_OUTPUT_LINES: Final = 8
_SCREEN_LINES: Final = 22
_MIN_OUTPUT_LINES: Final = 3
_IDLE: Final = ("stopped", "scheduled", "complete", "exited")
_TITLES: Final = ("NAME", "STATE", "UP", "UPTIME", "RESTARTS", "CPU", "MEMORY", "NEXT RUN")


def describe_problems(programs: Sequence[Program]) -> str:
    """Return text such as "1 of 3 programs has a problem: web", or "" if none has."""
    programs = _counted(programs)
    if not (names := sorted(item.state.name for item in programs if item.state.has_problem)):
        return ""
    total, verb = words.counted(len(programs), "program"), "have" if names[1:] else "has"
    return f"{len(names)} of {total} {verb} a problem: {words.listed(names)}"


def count_states(programs: Sequence[Program]) -> str:
    """Return text such as "2 programs running, 1 stopped", or "" if there are no programs."""
    counts = Counter(program.state.state for program in _counted(programs))
    if not counts:
        return ""
    (state, count), *others = sorted(counts.items(), key=lambda item: (item[0] != "running", item))
    parts = (f"{words.counted(count, 'program')} {state}", *(f"{n} {name}" for name, n in others))
    return ", ".join(parts)


def are_stopped(programs: Sequence[Program]) -> bool:
    return all(program.state.state == "stopped" for program in _counted(programs))


def _counted(programs: Sequence[Program]) -> list[Program]:
    return [item for item in programs if item.state.has_problem or not item.is_endpoint]


def show_table(programs: Sequence[Program]) -> None:
    """Print a row for each program, and the cause below each one that has a problem."""
    ordered = sorted(programs, key=lambda program: program.state.name)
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


def show_commits(programs: Sequence[Program]) -> None:
    """Print the commits of the programs below their table."""
    lines = []
    for index, text in enumerate(commits.describe_all([item.state for item in programs])):
        lines += wrap_text(text, f"{'' if index else 'Commit':<10}")
    if lines:
        echo_lines("", *lines)


def _row(program: Program) -> tuple[str, ...]:
    state, since, due = program.state, program.up_since, program.next_run_at
    color = "red" if state.has_problem else "green" if state.state == "running" else ""
    is_idle = state.state in _IDLE or not state.desired
    return (
        state.name,
        Colored(state.state, color),
        "-" if is_idle else f"{state.running}/{state.desired}",
        words.span(time.time() - since) if since else "-",
        str(state.restarts),
        *_usage(program.details),
        words.clock(due).removesuffix(":00") if due else "",
    )


def _usage(details: Details) -> tuple[str, str]:
    if not details.memory_bytes:
        return "", ""
    return f"{details.cpu_percent:.1f}%", f"{details.memory_bytes / (1 << 20):.1f} MiB"


def _cause(program: Program) -> str:
    state, failure = program.state, program.state.last_failure
    if not state.has_problem:
        return state.reason if state.has_schedule and not state.desired else ""
    if not program.has_crashed:
        return words.brief_error(state.reason or "it has not started yet")
    text = f"{words.brief_error(failure.err or 'failed')} at {words.clock(failure.at)}"
    if (seconds := state.next_start_at - time.time()) >= 1:
        text += f", next start in {words.span(seconds)}"
    elif state.state == "paused":
        text += " paused its update"
    elif state.state == "failed" and not state.has_schedule:
        text += ", not restarted"
    return ": ".join(filter(None, (text, program.said)))


def show_program(program: Program) -> None:
    """Print one screen about one program."""
    lines = [*wrap_text(_headline(program)), *wrap_text(_cause(program), "  ", max_lines=3)]
    if program.details:
        lines.append("")
        for title, text in _facts(program):
            lines += wrap_text(text, f"{title:<10}", max_lines=2)
    count = max(_MIN_OUTPUT_LINES, min(_OUTPUT_LINES, _SCREEN_LINES - len(lines) - 1))
    if output := program.details.output[-count:]:
        lines.append("")
    for line in output:
        lines += wrap_text(line.text.expandtabs(), f"{words.clock(line.at)} | ", max_lines=1)
    deployed_at = program.details.deployed_at
    texts = [_cause(program), *(line.text for line in output if line.at >= deployed_at)]
    for hint in words.release_hint(texts, is_read_only=program.details.read_only_release):
        lines += wrap_text(hint)
    echo_lines(*lines)


def _headline(program: Program) -> str:
    state = program.state
    parts = [f"{state.name}: {state.state}"]
    if state.state == "running" and (since := program.up_since):
        parts[0] += f" since {words.clock(since)} ({words.span(time.time() - since)})"
    if state.desired > 1:
        parts.append(f"{state.running} of {state.desired} replicas up")
    if state.restarts:
        parts.append(words.counted(state.restarts, "restart"))
    for title, at in (("last", program.last_run_at), ("next", program.next_run_at)):
        if at:
            parts.append(f"{title} run at {words.clock(at)}")
    return ", ".join(parts)


def _facts(program: Program) -> Iterator[tuple[str, str]]:
    """Yield the title and text of each line. A line without text is left out."""
    state, details = program.state, program.details
    if state.state == "starting" and not state.has_problem and state.reason != state.state:
        yield "Progress", words.brief_error(state.reason)
    yield "Image", details.image
    yield "Command", shlex.join(details.command).replace(words.LITERAL_BRACES, "{{")
    places = (("as", details.user), ("in", details.directory), ("on", words.listed(details.hosts)))
    yield "Runs", ", ".join(f"{word} {value}" for word, value in places if value)
    unpublished = words.unpublished_ports(details.open_ports, details.closed_ports)
    yield "Ports", "; ".join(filter(None, (", ".join(map(str, details.ports)), unpublished)))
    release = f"{details.release}, deployed at {words.clock(details.deployed_at)}"
    yield "Release", f"{release} by {details.author}" if details.author else release
    yield "Commit", commits.describe(state.commit)
    for name, count in sorted(state.other_releases.items()):
        yield "", f"{words.counted(count, 'replica')} still on {name}"
    if state.other_releases and state.dependency_wait:
        yield "", f"the update {state.dependency_wait}"
    cpu, memory = _usage(details)
    yield "Usage", memory and f"{cpu} CPU, {memory}"
    if details.oom_kills:
        from swarmd.system.processes import oom_kills  # noqa: PLC0415 - rarely needed

        yield "", oom_kills.describe(details.oom_kills)
    others = (item for item in state.replicas if item.slot and item.state != "running")
    replicas = [f"{state.name}.{item.slot} {item.state}" for item in others]
    yield "Replicas", ", ".join(replicas) if state.desired > 1 else ""
    for index, event in enumerate(details.exits):
        yield (
            "" if index else "Exits",
            f"{words.clock(event.entry.at)} {words.event_details(event, event.entry.at)}",
        )
    if not details.exits and (failure := state.last_failure):  # the journal no longer has it
        yield "Exits", f"{words.clock(failure.at)} {words.brief_error(failure.err)}"
