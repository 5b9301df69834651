"""Convert systemd units to services: type, restart policy, stopping and dependencies."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from swarmd.ctl.importers import (
    systemd_calendar,
    systemd_command,
    systemd_logging,
    systemd_process,
    systemd_sockets,
)
from swarmd.ctl.importers import systemd_syntax as syntax
from swarmd.ctl.importers.directives import Directive, Notice, Section, UnsupportedValueError
from swarmd.ctl.importers.draft import Draft, Service, duration, restart_together, service_name
from swarmd.ctl.importers.owners import ROOT
from swarmd.ctl.importers.placeholders import render_templates
from swarmd.ctl.importers.sources import ConversionError
from swarmd.ctl.importers.systemd_file import Unit
from swarmd.ctl.importers.systemd_filesystem import FileSystem
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.runtime import host_tasks
from swarmd.rules.settings.options import OPTIONS

_DEFAULT_STOP_SECONDS: Final = 90
_DEFAULT_RESTART_SECONDS: Final = 0.1
_START_SECONDS: Final = 1  # as in supervisord; systemd does not monitor a start at all
_NOT_AT_BOOT: Final = (
    "has no WantedBy=, and no other unit needs it: the job runs when it is deployed; set"
    " x-swarmd.run_at_boot to run it at each boot too"
)
# Each value of Type=, and how the converted service differs.
_TYPES: Final = {
    "simple": "",
    "exec": "",
    "idle": "",
    "oneshot": "",
    "notify": "",
    "notify-reload": "",
    "dbus": "is dbus: the service counts as started before it has acquired its bus name",
    "forking": "is forking: the task runs until all its processes exit, and the daemon's exit"
    " status is unknown; run the program in the foreground if possible",
}
# Each value of Restart=, its restart condition, and how the converted service differs.
_RESTART: Final = {
    "no": ("none", ""),
    "always": ("any", ""),
    "on-failure": ("on-failure", ""),
    "on-success": ("none", "is converted to a loop in the command"),
    "on-abnormal": ("on-failure", "becomes on-failure, which includes non-zero exit codes"),
    "on-abort": ("on-failure", "becomes on-failure, which includes non-zero exit codes"),
    "on-watchdog": ("on-failure", "becomes on-failure, which includes non-zero exit codes"),
}
_KILL_COMMAND: Final = re.compile(
    r'(?:/usr)?(?:/bin/)?kill (?:-s |-)(?:SIG)?(?P<signal>HUP|USR1|USR2) "\$MAINPID"'
)
_DEPENDENCY_CONDITIONS: Final = {
    "oneshot": "service_completed_successfully",
    "notify": "service_healthy",
    "notify-reload": "service_healthy",
}
# swarmd's own unit starts after these targets.
_BOOT_TARGET: Final = re.compile(r"(network|network-online|basic|sysinit|local-fs|syslog)\.target")
# Values in [Service] that describe what a host process gets anyway.
_DEFAULT_VALUES: Final = {
    "StandardInput": ("null",),
    "SendSIGKILL": syntax.TRUE,
    "NotifyAccess": ("all",),
    "RemainAfterExit": syntax.FALSE,
    "RuntimeDirectoryPreserve": syntax.FALSE,
    "PermissionsStartOnly": syntax.FALSE,
}
_SANDBOX_SWITCHES: Final = "Private* Protect* Restrict* LockPersonality MemoryDenyWriteExecute"
_HINTS: Final = {
    **systemd_sockets.HINTS,
    f"{_SANDBOX_SWITCHES} SystemCall* *Paths Device* IPAddress* Root* ProcSubset"
    " SecureBits RemoveIPC AppArmorProfile SELinuxContext": (
        "the service runs without this protection"
    ),
    "ExecReload ExecStop WatchdogSec": "a job ends when its command exits",
    "ExecStartPost ExecStopPost": "this command is not run",
    "PermissionsStartOnly": "all commands run with the service's user and protections",
    "WatchdogSignal": "a task whose watchdog expires gets its stop signal",
    "PIDFile GuessMainPID": "swarmd tracks processes without a PID file",
    "Standard[OE]* Syslog*": "the output goes to one log driver and to `swarmd logs NAME`",
    "StartLimit*": "crash loops back off; set restart_policy.max_attempts for a limit",
    "OnFailure": f"a scheduled job can use the label {labels.CRON_ON_FAILURE}",
    "RequiresMountsFor Condition* Assert*": "the service starts without this check",
    "RemainAfterExit": "the task ends when its command exits",
    "KillMode SendSIGKILL": "remaining processes are always stopped with their task",
    "Timeout*Sec RuntimeMaxSec": "this time limit is not enforced",
    "RandomizedDelaySec FixedRandomDelay": "the job starts exactly on schedule",
    "*Credential*": "use a secret, which is also placed in $CREDENTIALS_DIRECTORY",
}


def convert(units: Sequence[Unit], zone: str) -> Draft:
    """Convert services, timers and sockets. `zone` applies to timers that name no time zone."""
    services: dict[str, Service] = {}
    for unit in units:
        name = service_name(unit.stem, (service.name for service in services.values()))
        services[unit.name] = Service(name, _definition(unit, zone))
    _add_dependencies(units, services)
    files = []
    for unit in units:
        if _type(unit) == "oneshot" and not unit.timers:
            if _runs_at_boot(unit, units):
                services[unit.name].definition["x-swarmd"]["run_at_boot"] = True
            else:
                unit.warn(_NOT_AT_BOOT)
        if job := _post_start_job(unit, services[unit.name]):
            name = service_name(f"{unit.stem}-post", (other.name for other in services.values()))
            services[name] = Service(name, job)
        for part in (unit, *unit.timers, *unit.sockets):
            services[unit.name].notices += _notices(part)
            files += part.files
    return Draft(files, list(services.values()))


def _definition(unit: Unit, zone: str) -> dict[str, Any]:
    section, kind = unit.service, _type(unit)
    user = systemd_process.user(unit)
    is_root = (user or "root").partition(":")[0] in ROOT
    file_system = FileSystem(unit)
    directory, setup = systemd_process.working_directory(unit)
    success_codes = sorted(set(_success_codes(unit)) - {0})
    is_activated = unit.sockets and not unit.timers and kind != "oneshot"
    restart_policy, repeat_after = (_always(unit), None) if is_activated else _restart_policy(unit)
    is_job = kind == "oneshot" or bool(unit.timers)
    stop_timeout = section.parse(_timeout, "TimeoutStopSec", "TimeoutSec")
    return {
        "command": systemd_command.convert(
            unit,
            is_oneshot=kind == "oneshot",
            is_root=is_root,
            is_hidden=file_system.hides,
            success_codes=success_codes,
            setup=setup,
            repeat_after=repeat_after,
        ),
        "working_dir": directory,
        "user": user or "root",
        **systemd_process.privileges(unit, is_root=is_root),
        **file_system.compose_keys(),
        "environment": systemd_process.environment(unit, file_system.environment),
        "labels": {
            **systemd_process.options(unit),
            **file_system.labels(),
            **_readiness(unit),
            labels.STOP_AS_GROUP: "true" if _stops_as_group(section) else None,
            labels.EXIT_CODES: ",".join(map(str, [0, *success_codes])) if success_codes else None,
        },
        "stop_signal": section.parse(_signal, "KillSignal"),
        "stop_grace_period": duration(stop_timeout or _DEFAULT_STOP_SECONDS),
        "oom_score_adj": systemd_process.oom_score(unit),
        "ulimits": systemd_process.ulimits(section),
        "logging": systemd_logging.logging(unit),
        "x-swarmd": ({} if is_job else _lifecycle(unit, setup)) | systemd_sockets.options(unit),
        "deploy": {
            "mode": "replicated-job" if is_job else None,
            "labels": {
                **_schedule(unit, zone),
                # On another node, the service would start with an empty state directory.
                OPTIONS["pin"].label: "true" if file_system.has_state and not is_job else None,
            },
            "resources": {"limits": systemd_process.resource_limits(section)},
            "restart_policy": restart_policy,
            **({} if is_job else restart_together(_START_SECONDS)),
        },
    }


def _type(unit: Unit) -> str:
    directive = unit.service.take("Type")
    if directive is None:
        return "simple"
    if directive.value not in _TYPES:
        raise directive.error(f"invalid value {directive.value!r}: use {', '.join(_TYPES)}")
    if difference := _TYPES[directive.value]:
        unit.service.warn(directive, difference)
    return directive.value


def _timeout(text: str) -> float:
    """Parse a timeout. No limit (0 or infinity) becomes one year."""
    return min(syntax.seconds(text) or syntax.YEAR_SECONDS, syntax.YEAR_SECONDS)


def _signal(name: str) -> str:
    try:
        host_tasks.stop_signal(name)
    except InvalidArgumentError as error:
        raise ValueError(f"unknown signal {name!r}") from error
    return name


def _watchdog(unit: Unit) -> str | None:
    seconds = unit.service.parse(_timeout, "WatchdogSec")
    return duration(seconds) if seconds and seconds < syntax.YEAR_SECONDS else None


def _lifecycle(unit: Unit, setup: Sequence[str]) -> dict[str, Any]:
    """Return the options that start, reload and stop a service that is not a job."""
    reload_command = systemd_command.control_script(unit, "ExecReload", setup)
    reload_signal = None
    if kill := _KILL_COMMAND.fullmatch(reload_command or ""):
        reload_command, reload_signal = None, kill["signal"]
    elif _type(unit) == "notify-reload" and not reload_command:
        reload_signal = unit.service.parse(_signal, "ReloadSignal") or "HUP"
    return {
        "run_at_boot": True,
        "min_uptime": duration(_START_SECONDS),
        "watchdog": _watchdog(unit),
        "reload_signal": reload_signal,
        "reload_command": reload_command,
        "stop_command": systemd_command.control_script(unit, "ExecStop", setup),
    }


def _post_start_job(unit: Unit, service: Service) -> dict[str, Any] | None:
    """Convert ExecStartPost= to a job, unless it needs the service's own process or directories."""
    directives = unit.service.peek("ExecStartPost")
    if not directives or unit.timers or _type(unit) in ("oneshot", "forking"):
        return None
    if FileSystem(unit).labels() or any("MAINPID" in item.value for item in directives):
        return None
    _, setup = systemd_process.working_directory(unit)
    if not (script := systemd_command.control_script(unit, "ExecStartPost", setup)):
        return None
    unit.service.warn(directives[-1], "becomes a job that runs at each boot, not at each restart")
    return service.definition | {
        "command": ["/bin/sh", "-c", render_templates(script)],
        "labels": systemd_process.options(unit),
        "x-swarmd": {"run_at_boot": True},
        "deploy": {"mode": "replicated-job", "restart_policy": {"condition": "none"}},
        "depends_on": {service.name: {"condition": "service_healthy"}},
    }


def _runs_at_boot(oneshot: Unit, units: Sequence[Unit]) -> bool:
    """Return whether the unit is part of the boot, unlike a migration that is started by hand."""
    if oneshot.sections["Install"].peek("WantedBy", "RequiredBy"):
        return True
    names = {oneshot.name, *oneshot.aliases}
    return bool(oneshot.sections["Unit"].peek("Before")) or any(
        names.intersection(unit.expand(directive.value).split())
        for unit in units
        if not unit.timers
        for directive in unit.sections["Unit"].peek("Wants", "Requires", "BindsTo", "After")
    )


def _stops_as_group(section: Section) -> bool:
    section.accept("KillMode", ("", "control-group", "mixed"))
    modes = section.peek("KillMode")
    return not modes or modes[-1].value in ("", "control-group")


def _readiness(unit: Unit) -> dict[str, str | None]:
    section, kind = unit.service, _type(unit)
    timeout = section.parse(_timeout, "TimeoutStartSec", "TimeoutSec")
    if kind.startswith("notify"):
        return {
            OPTIONS["notify"].label: "true",
            OPTIONS["notify_timeout"].label: duration(timeout) if timeout else None,
        }
    if timeout and timeout < syntax.YEAR_SECONDS and not (kind == "oneshot" and unit.timers):
        directive = section.peek("TimeoutStartSec", "TimeoutSec")[-1]
        section.warn(directive, "is not enforced while the service starts")
    return {OPTIONS["wait_for_children"].label: "true"} if kind == "forking" else {}


def _success_codes(unit: Unit) -> Iterator[int]:
    for directive, status in unit.take_words("SuccessExitStatus"):
        with unit.service.converting(directive):
            if status.isdecimal():
                yield syntax.integer(status, 0, 255)
            elif hasattr(os, f"EX_{status}"):
                yield getattr(os, f"EX_{status}")
            else:
                raise UnsupportedValueError(f"{status} counts as a failure")


def _always(unit: Unit) -> dict[str, str]:
    """Return the policy of a service that systemd would start again at the next connection."""
    unit.service.consume("Restart")
    delay = unit.service.parse(syntax.seconds, "RestartSec")
    policy = {"condition": "any"}
    return policy | {"delay": duration(min(delay, syntax.YEAR_SECONDS))} if delay else policy


def _restart_policy(unit: Unit) -> tuple[dict[str, str], float | None]:
    """Return the policy and, for Restart=on-success, the delay of the loop that replaces it."""
    section = unit.service
    delay = section.parse(syntax.seconds, "RestartSec")
    directive = section.take("Restart")
    if directive is None:
        return {"condition": "none"}, None
    if directive.value not in _RESTART:
        raise directive.error(f"invalid value {directive.value!r}: use {', '.join(_RESTART)}")
    condition, difference = _RESTART[directive.value]
    if unit.timers and condition == "any":
        condition, difference = "on-failure", "becomes on-failure, because a job must complete"
    elif not unit.timers and _type(unit) == "forking":
        if directive.value == "on-success":
            section.warn(directive, "is not converted: a daemon's exit status is unknown")
            return {"condition": "none"}, None
        if condition == "on-failure":
            condition, difference = "any", "becomes any, because a daemon's exit status is unknown"
    if difference:
        section.warn(directive, difference)
    policy = {"condition": condition}
    if directive.value == "on-success":
        return policy, delay or _DEFAULT_RESTART_SECONDS
    if delay is not None and condition != "none":
        policy["delay"] = duration(min(delay, syntax.YEAR_SECONDS))
    return policy, None


def _schedule(unit: Unit, zone: str) -> dict[str, str | None]:
    if not unit.timers:
        return {}
    for timer in unit.timers[1:]:
        timer.warn("is not converted: copy the job to give it a second schedule")
    schedule = systemd_calendar.schedule_labels(unit.timers[0], zone)
    keys = ("TimeoutStartSec", "TimeoutSec") if _type(unit) == "oneshot" else ("RuntimeMaxSec",)
    timeout = unit.service.parse(_timeout, *keys)
    if timeout and timeout < syntax.YEAR_SECONDS:
        schedule[labels.CRON_TIMEOUT] = duration(timeout)
    return schedule


def _add_dependencies(units: Sequence[Unit], services: Mapping[str, Service]) -> None:
    """Convert After= and Before= to `depends_on`. Requires= and Wants= imply no order."""
    by_name = {name: unit for unit in units for name in (*unit.aliases, unit.name)}
    after: dict[str, list[str]] = {unit.name: [] for unit in units}
    for unit in units:
        for directive, other in _references(unit, by_name, "After", "Before"):
            first, second = (other, unit) if directive.key == "After" else (unit, other)
            if first.timers:
                text = f"is not converted: services do not wait for the scheduled job {first.name}"
                unit.sections["Unit"].warn(directive, text)
            else:
                after[second.name].append(first.name)
    if cycle := dependencies.cycle(after):
        raise ConversionError(f"ordering cycle: {' -> '.join(cycle)}", by_name[cycle[0]].location)
    for unit in units:
        _report_requirements(unit, by_name, after[unit.name])
        services[unit.name].definition["depends_on"] = {
            services[name].name: {
                "condition": _DEPENDENCY_CONDITIONS.get(_type(by_name[name]), "service_started")
            }
            for name in after[unit.name]
        }


def _report_requirements(unit: Unit, units: Mapping[str, Unit], after: Sequence[str]) -> None:
    required = set()
    for directive, other in _references(unit, units, "Wants", "Requires", "Requisite", "BindsTo"):
        if other.timers or (unit.timers and _type(other) == "oneshot"):
            unit.sections["Unit"].warn(directive, f"does not trigger a run of {other.name}")
        if directive.key != "Wants":
            required.add(other.name)
            if _type(other) != "oneshot" or other.name not in after:
                text = f"does not stop this service if {other.name} stops or fails"
                unit.sections["Unit"].warn(directive, text)
    for name in set(after) - required:
        if _type(units[name]) in _DEPENDENCY_CONDITIONS:
            unit.warn(f"does not start if {name} fails to start, although it does not require it")


def _references(
    unit: Unit, units: Mapping[str, Unit], *keys: str
) -> Iterator[tuple[Directive, Unit]]:
    """Yield the converted units that dependency directives name, and report all others."""
    section = unit.sections["Unit"]
    for directive in section.consume(*keys):  # an empty value does not reset dependencies
        with section.converting(directive):
            names = unit.expand(directive.value).split()
        missing = [
            name
            for name in names
            if name not in (*units, *(socket.name for socket in unit.sockets))
            and (directive.key == "Before" or not _BOOT_TARGET.fullmatch(name))
        ]
        if missing:
            text = f"is not converted for units outside this stack: {', '.join(missing)}"
            section.warn(directive, text)
        for name in names:
            if name in units and units[name] is not unit:
                yield directive, units[name]


def _notices(unit: Unit) -> Iterator[Notice]:
    """Consume the directives that need no conversion, and report all that remain."""
    unit.sections["Unit"].consume("Description", "Documentation")
    if unit.name.endswith(".socket"):
        unit.sections["Unit"].consume("PartOf", "Before")  # It exists as long as its service.
    # Deploying a stack is the equivalent of enabling its units.
    unit.sections["Install"].consume("Alias", "DefaultInstance")
    for directive in unit.sections["Install"].take_list("WantedBy"):
        if not re.fullmatch(
            r"((multi-user|default|graphical|sockets|timers)\.target\s*)+", directive.value
        ):
            text = "is not converted: the service starts when it is deployed"
            unit.sections["Install"].warn(directive, text)
    if _type(unit) == "oneshot" and not unit.timers:
        unit.service.consume("RemainAfterExit")  # a job stays complete until the next boot
    for key, values in _DEFAULT_VALUES.items():
        unit.service.accept(key, values)
    for directive in unit.service.peek(*_SANDBOX_SWITCHES.split()):
        if directive.key.isalpha():
            unit.service.accept(directive.key, syntax.FALSE)
    yield from unit.notices
    for section in unit.sections.values():
        yield from section.notices(_HINTS)
