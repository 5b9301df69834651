"""Convert crontab entries to scheduled jobs.

Every line other than a comment is a variable, an entry or an error.
"""

import re
import shlex
import zlib
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import filterfalse
from typing import Any, Final, NamedTuple

from swarmd.ctl.importers.directives import Directive, Notice, Section
from swarmd.ctl.importers.draft import Draft, Service, service_name
from swarmd.ctl.importers.owners import Owner
from swarmd.ctl.importers.placeholders import render_templates
from swarmd.ctl.importers.sources import ConversionError, Location, Source
from swarmd.rules import labels
from swarmd.rules.jobs import calendars
from swarmd.rules.settings.options import OPTIONS

_ASSIGNMENT: Final = re.compile(r"""(["']?)([^\s="']+)\1\s*=\s*(.*)""")
_TIME_FIELDS: Final = 5
_MAX_PREFIX_LENGTH: Final = 24
_REBOOT: Final = "@reboot"
_COMMON_USERS: Final = re.compile("root|www-data|nobody|ubuntu|debian|ec2-user|vagrant|pi")
_SETUP_COMMAND: Final = re.compile(r"cd|test|\[+|command|export|\.|source|sleep|rand|fi|done")
_NOT_THE_PROGRAM: Final = re.compile(
    r"\w+=.*|-.*|\d+[smhd]?|.*\.lock"  # variables, and the arguments of these:
    r"|(.*/)?(env|flock|ionice|nice|nohup|timeout|bash|sh|node|perl|ruby|(php|python)[\d.]*)"
)
_BACKGROUND: Final = re.compile(r"(?<![&<>|])&(?![&>])|\bsetsid\b|\bscreen\b.* -\w*d|\btmux\b")
_DOCKER: Final = re.compile(r"\bdocker(?: (?:exec|cp|kill|logs|restart|start|stop)|[ -]compose)\b")
_TMUX_SESSION: Final = re.compile(r"\btmux new")
_SHELL_KEYWORD: Final = re.compile(r"^\s*(?:if|then|else|while|do|exec|!)\s")
_DEFAULT_ENVIRONMENT: Final = {
    # cron's own directories come first. Some distributions add the others.
    "PATH": "/usr/bin:/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin",
    "SHELL": "/bin/sh",
}
_NO_MAIL: Final = f"no mail is sent; use `swarmd logs NAME` and the label {labels.CRON_ON_FAILURE}"
# Variables that cron itself interprets.
_CRON_VARIABLES: Final = {
    "MAILTO": _NO_MAIL,
    "MAILFROM": _NO_MAIL,
    "CONTENT_TYPE": _NO_MAIL,
    "CONTENT_TRANSFER_ENCODING": _NO_MAIL,
    "RANDOM_DELAY": "jobs start exactly on schedule",
    "MLS_LEVEL": "SELinux contexts are not supported",
    "LOGNAME": "cron does not allow it to be changed",
}
_RUNS_AT_DEPLOYMENT: Final = (
    "@reboot also runs when it is deployed: first stop the copy that cron started"
)
_NO_OVERLAP: Final = (
    "runs of a job do not overlap as they do under cron: the next run waits until the previous"
    f" run and its background processes have exited (see {labels.CRON_OVERLAP})"
)
_STARTS_DAEMON: Final = (
    "while a background process of this entry lives, the job does not run again: to keep a program"
    " running, replace the entry with `swarmd start NAME -- COMMAND`"
)
_USES_DOCKER: Final = (
    "this entry stops working if you move its containers to swarmd, because they get other names:"
    " use commands such as `sudo swarmd exec` for those"
)
_SHARES_TMUX: Final = (
    "a user's tmux sessions share one process, which would stop with the first entry: replace this"
    " one with `swarmd start NAME -- COMMAND`"
)


class _Entry(NamedTuple):
    schedule: str
    user: str
    command: str


def convert(source: Source, zone: str, owner: Owner | None) -> Draft:
    """Convert the crontab of `owner`, or a system crontab (with a user column) if it is None."""
    draft, variables = Draft([source.name], []), Section()
    entries: dict[Location, _Entry] = {}
    jobs = []
    for location, line in source.lines():
        text = line.strip()
        if not text or text.startswith("#"):
            continue
        if assignment := _ASSIGNMENT.fullmatch(text):
            variables.add(Directive(assignment[2], _unquote(assignment[3]), location))
            continue
        try:
            entry = _parse_entry(text, owner)
        except ValueError as error:
            raise ConversionError(str(error), location) from error
        if entry.schedule == _REBOOT:
            draft.notices.append(Notice(location, _RUNS_AT_DEPLOYMENT))
        else:
            draft.notices.append(Notice(Location(source.name), _NO_OVERLAP))
            if _BACKGROUND.search(entry.command):
                draft.notices.append(Notice(location, _STARTS_DAEMON))
        if _DOCKER.search(entry.command):
            draft.notices.append(Notice(location, _USES_DOCKER))
        entries[location] = entry
        jobs.append(_job(entry, variables, zone))
    _check_tmux(entries)
    draft.services += map(Service, _choose_names(list(entries.values())), jobs)
    draft.notices += variables.notices({"*": "no job follows it"})
    if draft.services and owner:
        draft.notices += owner.notices(source.name)
    return draft


def _check_tmux(entries: Mapping[Location, _Entry]) -> None:
    users = set()
    for location, entry in entries.items():
        if _TMUX_SESSION.search(entry.command):
            if entry.user in users:
                raise ConversionError(_SHARES_TMUX, location)
            users.add(entry.user)


def _choose_names(entries: Sequence[_Entry]) -> list[str]:
    """Name each entry. After an edit of the crontab, a name must not pass to another command."""
    programs = [service_name(_program_name(entry.command), ()) for entry in entries]
    counts, names = Counter(map(str.lower, programs)), list[str]()
    for program, entry in zip(programs, entries, strict=True):
        checksum = zlib.crc32(f"{entry.user} {entry.command}".encode()) & 0xFFFF
        is_shared = counts[program.lower()] > 1
        name = f"{program[:_MAX_PREFIX_LENGTH]}-{checksum:04x}" if is_shared else program
        names.append(service_name(name, names))
    return names


def _unquote(text: str) -> str:
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'"
    return text[1:-1] if is_quoted else text


def _parse_entry(text: str, owner: Owner | None) -> _Entry:
    text = text.removeprefix("-")  # only disables cronie's log message
    time_fields = 1 if text.startswith("@") else _TIME_FIELDS
    columns = time_fields + (owner is None)
    fields = text.split(None, columns)
    if len(fields) <= columns:
        expected = "a schedule and a command" if owner else "a schedule, a user and a command"
        raise ValueError(f"invalid entry {text!r}: expected {expected}")
    schedule, command = " ".join(fields[:time_fields]), fields[-1]
    user = owner.name if owner else fields[time_fields]
    if owner and _COMMON_USERS.fullmatch(program := command.split()[0]):
        raise ValueError(f"{program} is a user, not a program: use --system for a user column")
    if "/" in user:
        raise ValueError(f"{user} is not a user: use --user if there is no user column")
    if schedule.lower() == _REBOOT:
        return _Entry(_REBOOT, user, command)
    calendars.read(schedule)
    return _Entry(schedule, user, command)


def _job(entry: _Entry, variables: Section, zone: str) -> dict[str, Any]:
    environment = dict(_DEFAULT_ENVIRONMENT)
    for variable in variables.consume("*"):
        if variable.key in _CRON_VARIABLES and variable.value:
            variables.warn(variable, f"is not converted: {_CRON_VARIABLES[variable.key]}")
        if variable.key not in ("CRON_TZ", "LOGNAME"):
            environment[variable.key] = render_templates(variable.value)
    if own_zone := variables.take("CRON_TZ"):  # TZ affects only the commands
        with variables.converting(own_zone):
            calendars.read_zone(zone := own_zone.value)
        variables.warn(own_zone, "is applied as in cronie; Debian's cron ignores it")
    return {
        "command": [environment["SHELL"], "-c", render_templates(_script(entry.command))],
        "user": entry.user,
        "environment": environment,
        "labels": {OPTIONS["wait_for_children"].label: "true"},
        **_trigger(entry.schedule, zone),
    }


def _trigger(schedule: str, zone: str) -> dict[str, Any]:
    if schedule == _REBOOT:  # Not a job, because it often starts a program that never exits.
        return {
            "x-swarmd": {"run_at_boot": True},
            "deploy": {"restart_policy": {"condition": "none"}},
        }
    return {
        "deploy": {
            "mode": "replicated-job",
            "labels": {
                labels.CRON: schedule,
                labels.CRON_TIMEZONE: zone,
                labels.CRON_OVERLAP: "queue",
                labels.CRON_MISSED: "skip",
            },
            "restart_policy": {"condition": "none"},
        },
    }


def _script(command: str) -> str:
    """Run a command in the home directory. Each unescaped % starts a line of standard input."""
    parts = [""]
    for piece in re.findall(r"\\.|.", command):
        if piece == "%":
            parts.append("")
        else:
            escapes = ("\\%", "\\\\") if len(parts) == 1 else ("\\%",)
            parts[-1] += piece[1] if piece in escapes else piece
    script, *lines = parts
    if lines and not lines[-1]:
        lines.pop()
    if lines:
        script = f"printf '%s\\n' {shlex.join(lines)} | eval {shlex.quote(script)}"
    return f"cd; {script}"


def _program_name(command: str) -> str:
    """Return the name of the first program or script that is more than preparation."""
    for part in re.split(r"[;|&({})]", re.sub(r"\d?[<>]+&?\s*\S+", "", command)):
        words = (word.strip("\"'") for word in _SHELL_KEYWORD.sub("", part).split())
        program = next(filterfalse(_NOT_THE_PROGRAM.fullmatch, words), "")
        if program and not _SETUP_COMMAND.fullmatch(program):
            return re.sub(r"\.(sh|py|pl|rb|php|js)$", "", program.rpartition("/")[2])
    return "job"
