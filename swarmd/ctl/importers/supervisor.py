"""Convert supervisord programs to services."""

import posixpath
import re
import resource
import shlex
import signal
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any, Final

from supervisor.datatypes import RestartUnconditionally, RestartWhenExitUnexpected

from swarmd.ctl.compose import commands
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.importers import supervisor_keys, supervisor_logging
from swarmd.ctl.importers.directives import Notice
from swarmd.ctl.importers.draft import (
    Draft,
    Service,
    duration,
    restart_together,
    service_name,
    ulimit,
)
from swarmd.ctl.importers.owners import ROOT, Owner
from swarmd.ctl.importers.placeholders import render_templates, split_variables, variable_names
from swarmd.ctl.importers.supervisor_file import PROGRAM_SECTIONS, Config, Program
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.networking import sockets
from swarmd.rules.settings.options import OPTIONS

_DEFAULT_UMASK: Final = 0o022
_COMMAND_PIECE: Final = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|(?:\\.|[^\s'"\\])+""", re.DOTALL)
_KEEP: Final = "to keep it, run `swarmd deploy` on the supervisord.conf itself"
PROGRAM_HINTS: Final = {
    **supervisor_logging.HINTS,
    "serverurl": _KEEP,
    "startretries": "failed starts follow the restart policy, with backoff and no retry limit",
    "killasgroup": "remaining child processes are always stopped with their task",
}
ENDPOINT_SECTIONS: Final = ("eventlistener:", "inet_http_server", "unix_http_server")
NO_ENDPOINT_NOTE: Final = (
    "supervisorctl and other Supervisor clients do not apply to a converted stack. To keep them,"
    " run `swarmd deploy` on the supervisord.conf instead."
)
_NODE_COMMAND: Final = re.compile(
    r"(.*\s(-m|-c|exec|\w+=\S*)\s+|\S*env\s+)?(\S*/)?swarmd(\s+run)?(\s*$|\s+-)", re.DOTALL
)
# These configure supervisord and supervisorctl themselves and do not affect any program.
_CONTROL_SECTIONS: Final = ("supervisorctl", "unix_http_server", "rpcinterface:supervisor")
_DAEMON_OPTIONS: Final = "logfile logfile_maxbytes logfile_backups loglevel pidfile silent nodaemon"


def convert(config: Config, owner: Owner) -> Draft:
    """Convert all programs. `owner` is the user who started supervisord."""
    draft = Draft(config.files, [], list(config.notices))
    if daemon_user := config.inherited("user"):
        owner = Owner(daemon_user)
    draft.notices += drop_node(config)
    for program in config.programs:
        name = service_name(program.name, (service.name for service in draft.services))
        definition = define(program, config, owner)
        draft.services.append(Service(name, definition, program.section.notices(PROGRAM_HINTS)))
    if not all(program.process.user for program in config.programs):
        draft.notices += owner.notices(config.files[0])
    _order_services(draft.services, config.programs)
    draft.notices += other_sections(config)
    return draft


def drop_node(config: Config) -> list[Notice]:
    """Remove the programs that run a swarmd node, which cannot be its own service."""
    nodes = [program for program in config.programs if _runs_node(program.process.command)]
    config.programs = [program for program in config.programs if program not in nodes]
    return [
        Notice(
            node.section.peek("command")[-1].location,
            f"{node.name} is not converted: it runs swarmd itself",
        )
        for node in nodes
    ]


def _runs_node(command: str) -> bool:
    return bool(_NODE_COMMAND.match(re.sub("['\"]", "", command)))


def define(program: Program, config: Config, owner: Owner) -> dict[str, Any]:
    """Return a program's Compose definition."""
    program.section.accept("killasgroup", ("1", "true", "yes", "on"))
    program.section.accept("serverurl", ("auto",))
    stop_signal, start_seconds = program.take("stopsignal"), program.take("startsecs")
    has_grace_period = program.section.peek("stopwaitsecs")
    autostart = program.take("autostart")
    replicas = program.count if autostart else 0
    umask = _DEFAULT_UMASK if config.inherited("nodaemon") else config.inherited("umask")
    definition = {
        "command": _command(program),
        "working_dir": _directory(program, config),
        "user": _user(program, owner),
        "environment": _environment(program, config),
        # Some programs exit at the end of their input.
        "stdin_open": None if program.process.socket else True,
        "labels": {
            labels.STOP_AS_GROUP: "true" if program.take("stopasgroup") else None,
            labels.UMASK: _umask(program, umask),
            labels.EXIT_CODES: _exit_codes(program),
        },
        "stop_signal": None if stop_signal == signal.SIGTERM else signal.Signals(stop_signal).name,
        "stop_grace_period": f"{program.take('stopwaitsecs')}s" if has_grace_period else None,
        "ulimits": dict(ulimits(config)),
        "logging": supervisor_logging.logging(program),
        "x-swarmd": {
            "run_at_boot": autostart or None,
            "min_uptime": duration(start_seconds),
            "wait_for_children": _may_leave_daemon(program) or None,
            **_fastcgi(program),
        },
        "deploy": {
            "replicas": None if replicas == 1 else replicas,
            "labels": {
                "supervisor.group": None if program.group == program.name else program.group,
                supervisor_programs.LOG_UMASK: f"{umask:03o}" if umask & 0o644 else None,
                labels.STOPPED: None if autostart else f"replicas={program.count}",
            },
            "restart_policy": {"condition": _restart_condition(program)},
            **restart_together(start_seconds),
        },
    }
    supervisor_keys.apply(program, definition)
    return definition


def _may_leave_daemon(program: Program) -> bool:
    """Return whether the program is meant to exit, as a start script is."""
    if program.process.autorestart is RestartWhenExitUnexpected and not program.process.startsecs:
        # Waiting for its children would delay the restart after a crash.
        text = "differs: a daemon that the program leaves behind needs autorestart=false"
        program.section.warn(program.section.peek("startsecs")[-1], text)
    return not (program.process.autorestart or program.process.startsecs)


def _fastcgi(program: Program) -> dict[str, Any]:
    """Return the options that pass the socket of an [fcgi-program:x] as standard input."""
    if not program.process.socket:
        return {}
    section, url = program.section, program.take("socket")
    section.consume("socket_backlog")  # The backlog is the kernel's maximum.
    with section.converting(section.peek("socket")[-1]):
        scheme, _, text = url.partition("://")
        if scheme == "unix" and text.startswith("/") and "," not in text:
            address = sockets.parse("/" + posixpath.normpath(text).lstrip("/"))
        elif scheme == "tcp" and not text.startswith("/"):
            address = sockets.parse(re.sub("^localhost:", "127.0.0.1:", text))
        else:
            raise ValueError("must be tcp://IP:PORT, or unix:///PATH without a comma")
    values = {"socket": [str(address)], "socket_stdin": True}
    if scheme == "unix":
        values["socket_mode"] = "700"
        for name in ("socket_owner", "socket_mode"):
            if value := program.take(name):
                with section.converting(section.peek(name)[-1]):
                    OPTIONS[name].type.parse(value)
                values[name] = value
    return values


def _command(program: Program) -> str | list[str]:
    """Return the original line if Compose splits it the same way, or else an equivalent."""
    line: str = program.take("command")
    with program.section.converting(program.section.peek("command")[-1]):
        arguments = [render_templates(argument) for argument in shlex.split(line)]
        if not arguments:
            raise ValueError("must not be empty")
    with suppress(ComposeError):
        is_same = commands.split(line) == commands.split(line, as_compose=True) == arguments
        if is_same and not commands.find_operator(line):
            return line
    # Only a string is split after interpolation, which lets a variable hold several arguments.
    return _COMMAND_PIECE.sub(_requote, line) if variable_names(line) else arguments


def _requote(piece: re.Match[str]) -> str:
    """Render the templates in part of a command line without changing how variables are quoted."""
    (text,) = shlex.split(piece[0])
    if piece[0].startswith("'"):
        return f"'{render_templates(text)}'"
    if piece[0].startswith('"'):
        return '"' + re.sub(r'(["\\])', r"\\\1", render_templates(text)) + '"'
    return "".join(shlex.quote(render_templates(part)) for part in split_variables(text))


def _directory(program: Program, config: Config) -> str | None:
    # supervisord applies its own directory and umask only when it daemonizes.
    base = "" if config.inherited("nodaemon") else config.inherited("directory")
    own = program.take("directory")
    path = own if own and _is_absolute(own) else posixpath.join(base, own) if own else base
    executable = shlex.split(program.process.command)[0]
    if not _is_absolute(path) and (path or ("/" in executable and not _is_absolute(executable))):
        path = posixpath.normpath(posixpath.join(config.directory, path))
        directive = program.section.peek("directory" if own else "command")[-1]
        text = f"depends on the directory supervisord was started in; assuming {config.directory}"
        program.section.warn(directive, text)
    return render_templates(path) or None


def _is_absolute(path: str) -> bool:
    """Return whether a path starts with a slash, or with a variable such as HOME."""
    return bool(path and (path.startswith("/") or variable_names(split_variables(path)[0])))


def _user(program: Program, owner: Owner) -> str:
    user: str = program.take("user") or owner.name
    if user != owner.name and owner.name not in ROOT and (user in ROOT or not owner.evidence):
        text = f"takes effect, although a supervisord running as {owner.name} cannot switch users"
        program.section.warn(program.section.peek("user")[-1], text)
    return user


def _environment(program: Program, config: Config) -> dict[str, str]:
    environment = {
        "SUPERVISOR_ENABLED": "1",
        "SUPERVISOR_GROUP_NAME": program.group,
        "SUPERVISOR_PROCESS_NAME": program.take("process_name"),
        **config.inherited("environment"),
        **program.take("environment"),
    }
    return {name: render_templates(value) for name, value in environment.items()}


def _umask(program: Program, inherited: int) -> str | None:
    own = program.take("umask")
    mask = inherited if own is None else own
    return None if mask == _DEFAULT_UMASK else f"{mask & 0o777:03o}"


def _exit_codes(program: Program) -> str | None:
    codes = program.take("exitcodes")
    return None if codes in ([], [0]) else ",".join(map(str, codes))


def ulimits(config: Config, pid: int = 0) -> Iterator[tuple[str, Any]]:
    """Raise a process's limits to `minfds` and `minprocs`. Like supervisord, never lower them."""
    for name, option, default, kind in (
        ("nofile", "minfds", 1024, resource.RLIMIT_NOFILE),
        ("nproc", "minprocs", 200, resource.RLIMIT_NPROC),
    ):
        if (minimum := config.inherited(option)) > default:
            limits = resource.prlimit(pid, kind) if pid else resource.getrlimit(kind)
            yield name, ulimit(*(-1 if limit < 0 else max(limit, minimum) for limit in limits))


def _restart_condition(program: Program) -> str:
    """Convert `autorestart`. `max_attempts` is not used, since it would count healthy runs too."""
    conditions = {RestartUnconditionally: "any", RestartWhenExitUnexpected: "on-failure"}
    condition = conditions.get(program.take("autorestart"), "none")
    if condition == "none" and program.take("startretries") and program.take("startsecs"):
        for directive in program.section.peek("startretries") or program.section.peek(
            "autorestart"
        ):
            program.section.warn(directive, "differs: a failed start is not retried")
    return condition


def _order_services(services: Sequence[Service], programs: Sequence[Program]) -> None:
    """Let each program that starts automatically depend on those with the next lower priority."""
    levels = defaultdict(list)
    for service, program in zip(services, programs, strict=True):
        if program.process.autostart and program.count:
            levels[program.priority].append(service)
    for lower, higher in pairwise(sorted(levels)):
        for service in levels[higher]:
            service.definition["depends_on"] = [item.name for item in levels[lower]]


def other_sections(config: Config, handled: tuple[str, ...] = ()) -> Iterator[Notice]:
    """Report everything outside the [program:x] sections that was not consumed."""
    supervisor_keys.check_sections(config)
    daemon = config.sections["supervisord"]
    daemon.consume(*_DAEMON_OPTIONS.split())
    daemon.accept("strip_ansi", supervisor_logging.DISABLED)
    daemon.accept("nocleanup", supervisor_logging.DISABLED)
    hints = {
        "directory umask": "supervisord ignores it with nodaemon=true",
        "childlogdir": "the node stores the output; use `swarmd logs NAME`",
        "strip_ansi": "log files keep their color codes; `tail` and `swarmd status` omit them",
        "files": "supervisord ignores [include] in an included file",
    }
    for name, section in config.sections.items():
        if name in ("supervisord", "include") or name.startswith("group:"):
            yield from section.notices(hints if config.programs else {"*": "there are no programs"})
        elif not name.startswith(PROGRAM_SECTIONS + handled) and name not in _CONTROL_SECTIONS:
            hint = _KEEP if name.startswith(ENDPOINT_SECTIONS) else "unknown or unsupported section"
            yield Notice(config.headers[name], f"[{name}] is not converted: {hint}")
