"""The answer of `swarmd status` without a manager: the programs that this node can see."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmd.cli import node_state
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_state import NodeState
from swarmd.common.text import strip_colors
from swarmd.ctl.daily.status import Answer
from swarmd.ctl.json_base import Fields
from swarmd.ctl.json_messages import ListProgramsResponse, Program
from swarmd.errors import UnknownNameError
from swarmd.rules.display import words
from swarmd.state.state_dir import StateDir

_ENGINE_PROBLEMS: Final = ("processes", "containers")
_TAIL_BYTES: Final = 4096


def read(report: NodeReport, state_dir: StateDir, node: NodeState, names: Sequence[str]) -> Answer:
    """Return the agent's view, or supervisord's if the agent is stopped."""
    programs, is_outdated = _read_reported(report), False
    if programs is not None:
        has_lost_engine = any(problem["kind"] in _ENGINE_PROBLEMS for problem in report.problems)
        is_outdated = node.is_blind or has_lost_engine
    elif node_state.has_supervisord(state_dir) and not node.is_stalled:
        from swarmd.cli import local_tasks  # noqa: PLC0415 - loads supervisor

        programs = local_tasks.to_programs(local_tasks.read(state_dir))
    # A service without replicas has left this node. It may well be running on another.
    present = [item for item in programs or () if item.state.state != "stopped"]
    fields, unknown = _select(present, names)
    answer = Answer(ListProgramsResponse(fields), is_partial=True)
    answer.is_outdated = is_outdated
    answer.local_states = [item.state for item in programs or ()]
    for program in answer.programs:
        if program.has_crashed:
            program.said = last_line(state_dir.tasks / program.state.last_failure.task_id)
    if unknown:
        answer.problems.append(
            f"The state of {words.listed(unknown)} is unknown: no program runs under that name"
            " on this server"
        )
    if report.alive and (count := report.fact("agent", "omitted_programs")):
        answer.warnings.append(f"{count} more programs are not listed")
    return answer


def _read_reported(report: NodeReport) -> list[Program] | None:
    """Return the programs in the agent's report, if there is one."""
    text = report.fact("agent", "programs") if report.alive else ""
    return list(map(Program, json.loads(text))) if text else None


def _select(programs: Sequence[Program], names: Sequence[str]) -> tuple[Fields, list[str]]:
    """Return the response to ListPrograms, and the names that match nothing on this node."""
    if not names:
        return {"programs": [program.fields for program in programs]}, []
    from swarmd import api  # noqa: PLC0415 - loads protobuf
    from swarmd.rules import labels, supervisor_programs  # noqa: PLC0415
    from swarmd.rules.program_names import Names  # noqa: PLC0415

    by_id, members = {program.state.service_id: program for program in programs}, []
    for service_id, program in by_id.items():
        members.append(service := api.Service(id=service_id))
        service.spec.annotations.name = program.state.name
        service.spec.annotations.labels[labels.STACK] = program.stack
        service.spec.annotations.labels[supervisor_programs.LABEL] = program.supervisor_names
        service.spec.replicated.replicas = max(map(int, program.slots), default=0)
    known, rows, targets, unknown = Names(members), {}, [], []
    for name in names:
        try:
            match = known.resolve_any(name)
            for service in match.services:
                row = _describe(by_id[service.id], match.replica)
                rows[row["state"]["name"]] = row
        except UnknownNameError:
            unknown.append(name)
        else:
            service_ids = [service.id for service in match.services]
            kind = {"is_stack": match.is_stack, "is_all": match.is_all}
            targets.append(kind | {"service_ids": service_ids})
    return {"programs": list(rows.values()), "targets": targets}, unknown


def _describe(program: Program, replica: str) -> Fields:
    """Return the row of a service or of one of its replicas, or raise UnknownNameError."""
    if not replica:
        return program.fields
    state = program.state
    if replica not in map(str, program.slots):
        raise UnknownNameError(f"{state.name}.{replica} is not on this node")
    row = {"service_id": state.service_id, "name": f"{state.name}.{replica}", "desired": 1}
    row |= {"state": "running", "running": 1}
    for item in state.replicas:  # Those that are running normally are not listed.
        if str(item.slot) == replica:
            row |= item.fields | {"running": int(item.is_serving)}
    if len(program.slots) == 1:
        return program.fields | {"state": state.fields | row}
    return {"state": row, "stack": program.stack}


def last_line(directory: Path) -> str:
    """Return a task's last line of stderr, or else stdout, with control characters replaced."""
    for name in ("stderr.log", "stdout.log"):
        try:
            with (directory / name).open("rb") as file:
                file.seek(max(0, file.seek(0, 2) - _TAIL_BYTES))
                tail = strip_colors(file.read().decode(errors="replace"))
        except OSError:
            continue
        if lines := [line.strip() for line in tail.splitlines() if line.strip()]:
            return "".join(char if char.isprintable() else "·" for char in lines[-1])
    return ""
