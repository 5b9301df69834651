"""Convert a supervisord program's log settings to a log driver."""

import re
from typing import Any, Final

from swarmd.ctl.importers.draft import byte_size
from swarmd.ctl.importers.placeholders import render_templates, split_variables, variable_names
from swarmd.ctl.importers.supervisor_file import Program
from swarmd.rules.runtime import log_drivers

DISABLED: Final = ("0", "false", "no", "off")
HINTS: Final = {
    "std???_capture_maxbytes std???_events_enabled": "output creates no Supervisor events",
    "std???_syslog": "a service has only one log driver, which writes the log file",
    "std???_logfile": "only one log driver and absolute paths of regular files are supported;"
    " use `swarmd logs NAME`",
    "std???_logfile_*": "both streams use the size limit in `logging.options`",
}
DISCARDED: Final = ("none", "off", "/dev/null")
_CONSOLE: Final = re.compile(r"/dev/std(out|err)|/(dev|proc/self|proc/1)/fd/[12]")


def logging(program: Program) -> dict[str, Any]:
    """Return the service's `logging` section. A log file takes precedence over syslog."""
    section, process = program.section, program.process
    for option in ("syslog", "events_enabled", "capture_maxbytes"):
        section.accept(f"stdout_{option}", DISABLED)
        section.accept(f"stderr_{option}", DISABLED)
    streams = ["stdout", "stderr"]
    if program.take("redirect_stderr"):  # `service logs` merges the streams by default
        section.consume("stderr_logfile*", "stderr_syslog")
        streams.pop()
    targets: dict[str, str] = {stream: getattr(process, f"{stream}_logfile") for stream in streams}
    to_syslog = [
        stream
        for stream, target in targets.items()
        if target.lower() == "syslog" or getattr(process, f"{stream}_syslog")
    ]
    if not to_syslog and all(target.lower() in DISCARDED for target in targets.values()):
        section.consume("std???_logfile*")
        return {"driver": "none"}
    for stream, target in targets.items():
        section.accept(f"{stream}_logfile", ("auto",))
        if _CONSOLE.fullmatch(target):
            section.consume(f"{stream}_logfile*")
    if paths := {stream: target for stream, target in targets.items() if _is_file(target)}:
        return _file(program, paths, is_merged=len(streams) == 1)
    options = _local_rotation(
        program, [key for key in streams if not _CONSOLE.fullmatch(targets[key])]
    )
    return _syslog(program, targets, to_syslog, options) if to_syslog else {"options": options}


def _is_file(target: str) -> bool:
    if target.startswith(("/dev/", "/proc/")) and not target.startswith("/dev/shm/"):  # noqa: S108
        return False
    return target.startswith("/") or bool(target and variable_names(split_variables(target)[0]))


def _rotation(program: Program, stream: str) -> dict[str, str]:
    size = getattr(program.process, f"{stream}_logfile_maxbytes")
    backups = getattr(program.process, f"{stream}_logfile_backups")
    if not size:
        return {"max-size": log_drivers.NO_ROTATION}
    return {"max-size": byte_size(size), "max-file": str(backups + 1)}


def _file(program: Program, paths: dict[str, str], *, is_merged: bool) -> dict[str, Any]:
    section, rotation = program.section, _rotation(program, next(iter(paths)))
    for stream in paths:
        directive = section.consume(f"{stream}_logfile")[-1]
        if _rotation(program, stream) == rotation:
            section.consume(f"{stream}_logfile_*")
        elif not section.peek(f"{stream}_logfile_*"):
            section.warn(directive, "differs: it is rotated at the same size as stdout_logfile")
    if is_merged or paths.get("stdout") == paths.get("stderr"):
        options = {"path": render_templates(paths["stdout"])}
    else:
        options = {f"{stream}-path": render_templates(path) for stream, path in paths.items()}
    return {"driver": log_drivers.FILE, "options": options | rotation}


def _local_rotation(program: Program, streams: list[str]) -> dict[str, str]:
    """Apply explicit size limits to the node's own log files."""
    options: dict[str, str] = {}
    for stream in streams:
        requested, keys = _rotation(program, stream), f"{stream}_logfile_*"
        if "max-file" in requested and program.section.peek(keys) and options in ({}, requested):
            options = requested
            program.section.consume(keys)
    return options


def _syslog(
    program: Program, targets: dict[str, str], streams: list[str], rotation: dict[str, str]
) -> dict[str, Any]:
    section = program.section
    for stream in streams:
        directive = section.peek(f"{stream}_syslog", f"{stream}_logfile")[-1]
        section.consume(f"{stream}_syslog")
        section.accept(f"{stream}_logfile", ("syslog", *DISCARDED))
        if len(streams) < len(targets):
            section.warn(directive, "differs: both output streams are sent to syslog")
    options = {"tag": render_templates(program.process.process_name), "syslog-facility": "user"}
    return {"driver": log_drivers.SYSLOG, "options": options | rotation}
