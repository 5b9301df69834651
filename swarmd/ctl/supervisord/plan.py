"""Decide the settings and services of a supervisord.conf, and check them on this host."""

import hashlib
import json
import os
import re
import secrets
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

import psutil

from swarmd import api
from swarmd.common.text import is_unicode
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.importers import owners, supervisor, supervisor_file
from swarmd.ctl.importers.directives import Section
from swarmd.ctl.importers.draft import Service, restart_together, service_name
from swarmd.ctl.importers.sources import ConversionError
from swarmd.ctl.supervisord import checks, log_files, unit, unit_settings
from swarmd.ctl.supervisord.predecessor import Predecessor
from swarmd.ctl.supervisord.settings import (
    PASSWORD_VARIABLE,
    SERVICE,
    EndpointSettings,
    find_user,
    is_inherited,
)
from swarmd.ctl.supervisord.source import Source, build
from swarmd.errors import FailedPreconditionError, PermissionDeniedError
from swarmd.launcher import swarmd_command
from swarmd.rules.networking.sockets import Address
from swarmd.rules.settings import options
from swarmd.state.mirror import read_report
from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import StateDir
from swarmd.state.unit_view import UnitView
from swarmd.system.service_managers.endpoint_variables import ENDPOINT_VARIABLE

_REFERENCE: Final = re.compile(r"%\(ENV_(\w+)\)s")
_STORED: Final = secrets.token_hex(16)  # stands for a password that only its secret has


@dataclass(frozen=True, slots=True)
class Plan:
    """A checked stack, and the supervisord that it replaces."""

    settings: EndpointSettings
    stack: Stack
    old: Predecessor | None
    logins: list[tuple[str | None, str | None]]
    """The credentials in the files, for reading the states of the old programs."""
    record: StackUnit | None
    """The unit that is to control the stack."""
    umask: int
    rival: Predecessor | None
    """The supervisord that this unit has started since it lost its drop-in."""

    def create_logs(self) -> None:
        log_files.make_default_directory(self.settings)
        with self.settings.as_owner():
            log_files.create(self.stack.services.values(), self.umask)


def make_plan(
    name: str,
    path: Path,
    state_dir: StateDir,
    existing: Mapping[str, api.Service],
    given: Mapping[str, str],
) -> Plan:
    """Return the plan, or raise SwarmError. `given` has the variables of --env-file."""
    report, old = read_report(state_dir), unit.find_predecessor(path, state_dir)
    previous = EndpointSettings.of_stack(name, existing)
    is_here = previous.node_id == report["node_id"] if previous else bool(existing)
    # The stack of a removed node replaces this host's supervisord, as a new one would.
    previous = None if old and not is_here else previous
    record = unit.find_record(state_dir, name) if previous else None
    previous = previous and unit_settings.with_last_start(previous, record)
    is_rival = old and old.pid and record and record.has_lost_drop_in and old.unit == record.name
    rival = old if is_rival else None
    old = None if old and is_here and (rival or not old.pid) else old
    _check_node(psutil.Process(report["pid"]), old, name if is_here else "")
    known = previous.variables if previous else old.environment if old else {}
    inherited = previous.inherited if previous else filter(is_inherited, known)
    owner = previous.owner if previous else owners.user_name(old.uid if old else os.getuid())
    settings = EndpointSettings(
        stack=name,
        file=str(path),
        node_id=report["node_id"],
        state_dir=str(state_dir.root),
        control_socket=report["control_api"],
        owner=owner,
        variables={**owners.basic_variables(owner, {}), **known, **given},
        inherited=sorted(key for key in {*inherited, *given} if is_unicode(known.get(key, ""))),
        predecessor=previous.predecessor if previous else old and replace(old, environment={}),
    )
    stored = dict.fromkeys(previous.password_variables if previous else (), _STORED)
    variables = {**os.environ, **stored, **settings.variables}
    if not find_user(owner).uid:
        declared = supervisor_file.read(path, {}, variables).daemon["user"]
        settings.owner = declared or (
            owner if old or previous else owners.user_name(path.stat().st_uid)
        )
    record = _new_record(settings, known) if old else record
    notices: list[str] = []
    if record:
        record.fixed = sorted({*record.fixed, *given})
        notices = unit_settings.read_into(record, report["pid"])
        settings = unit_settings.with_place(settings, record)
    elif old and old.is_user_unit:
        notices = [f"{old.unit} will be disabled, and none of its settings will apply"]
    deployed = [service.spec for service in existing.values()]
    found = checks.Checks(settings, UnitView(state_dir, record))
    with settings.as_owner():
        source = Source(settings, variables, record)
        settings.log_directory = str(log_files.choose_directory(source.config, settings))
        stack = source.convert(deployed)
    found.check_programs(stack.services.values())
    with settings.as_owner():
        try:
            _adopt(settings, source, variables, report["pid"], record)
        except ConversionError:
            found.conclude()  # Supervisor stops at the first of these problems
            raise
        stack = source.convert(deployed)
        found.check_source(source)
        found.check_rights(stack.services, deployed)
    found.check_endpoint(source, previous)
    in_use = _addresses(previous, deployed) if is_here else {}
    _check_addresses(found, _addresses(settings, stack.services.values()), in_use, old or rival)
    found.conclude()
    stack = replace(stack, notices=(*stack.notices, *found.warnings, *notices))
    stack = _with_endpoint(stack, settings, source)
    return Plan(settings, stack, old, _logins(source, variables), record, source.umask, rival)


def _check_addresses(
    found: checks.Checks,
    needed: Mapping[Address, str],
    in_use: Iterable[Address],
    old: Predecessor | None,
) -> None:
    """Check that each address is free, or belongs to the stack or to the old supervisord."""
    held = checks.held_by(old.pid) if old and old.pid else set()
    held.update(map(checks.key, in_use))
    for address, user in needed.items():
        found.check_address(user, address, held)


def _new_record(settings: EndpointSettings, known: Mapping[str, str]) -> StackUnit | None:
    if record := unit.new_record(settings):
        record.variables = {key: known[key] for key in settings.inherited if key in known}
        record.fixed = list(record.variables) if unit_settings.has_wrapper(record.name) else []
    return record


def _check_node(node: psutil.Process, old: Predecessor | None, existing_stack: str) -> None:
    if node.uids().real != os.getuid():
        raise PermissionDeniedError(f"the node belongs to {node.username()}: run this as that user")
    if old is None:
        return
    if old.pid == 1:
        raise FailedPreconditionError("supervisord is PID 1, which swarmd cannot replace")
    if old.pid in [parent.pid for parent in node.parents()]:
        raise FailedPreconditionError(
            "this supervisord runs swarmd itself, so nothing was changed. Separate them first:\n"
            "  1. Delete swarmd's program section, and run `supervisorctl update`.\n"
            "  2. Run `swarmd start` with the options of that section.\n"
            "  3. Run this command again."
        )
    if existing_stack:
        raise FailedPreconditionError(
            f"supervisord (pid {old.pid}) runs this file, and the stack {existing_stack} exists:"
            f" stop that process, or run `swarmd rm {existing_stack}` to move its programs again"
        )
    if os.getuid() and old.unit and not old.is_user_unit:
        raise PermissionDeniedError(f"only root can replace {old.unit}: run swarmd with sudo")


def _adopt(
    settings: EndpointSettings,
    source: Source,
    variables: Mapping[str, str],
    node_pid: int,
    record: StackUnit | None,
) -> None:
    """Complete the settings from the files."""
    parsed, config = source.parsed, source.config
    settings.servers = [server | {"password": None} for server in parsed.server_configs]
    settings.has_api = "rpcinterface:supervisor" in config.sections
    settings.daemon = source.daemon_options
    settings.ulimits = dict(supervisor.ulimits(config, node_pid))
    listeners = _values(source, "eventlistener:", "supervisord")
    if record and record.defaults:
        listeners += json.dumps(record.defaults, sort_keys=True)
    settings.listeners = hashlib.sha256(listeners.encode()).hexdigest()[:8]
    of_programs = _REFERENCE.findall(_values(source, "program:", "fcgi-", "supervisord"))
    for index, server in enumerate(settings.servers):
        for directive in config.sections[server["section"]].peek("password")[-1:]:
            if (match := _REFERENCE.fullmatch(directive.value)) and match[1] not in of_programs:
                settings.password_variables[match[1]] = index
    hidden = settings.password_variables
    settings.inherited = [name for name in settings.inherited if name not in hidden]
    if record:
        record.variables = {k: v for k, v in record.variables.items() if k not in hidden}
    basic = owners.basic_variables(settings.owner, {})
    used = {*basic, *settings.inherited, *_REFERENCE.findall(config.text)} - hidden.keys()
    settings.variables = {name: variables[name] for name in used if name in variables}
    for name in (name for name, value in settings.variables.items() if value == _STORED):
        raise FailedPreconditionError(
            f"{name} is only stored as a password: set it with --env-file"
        )


def _values(source: Source, *prefixes: str) -> str:
    """Return the text of the sections whose names have one of the prefixes."""
    return "\n".join(
        f"{name} {directive.key}={directive.value}"
        for name, section in source.config.sections.items()
        if name.startswith(prefixes)
        for directive in section.peek("*")
    )


def _addresses(
    settings: EndpointSettings | None, specs: Iterable[api.ServiceSpec]
) -> dict[Address, str]:
    """Return the addresses on which a stack listens, with their users."""
    servers = settings.servers if settings else ()
    return {checks.server_address(server): f"[{server['section']}]" for server in servers} | {
        address: spec.annotations.name
        for spec in specs
        for address in options.of_service(spec).socket
    }


def _logins(source: Source, variables: Mapping[str, str]) -> list[tuple[str | None, str | None]]:
    """Include those of [supervisorctl], because a server's password may be hashed."""
    section = source.config.sections.get("supervisorctl", Section())
    client = {
        item.key: _REFERENCE.sub(lambda match: variables.get(match[1], ""), item.value)
        for item in section.peek("username", "password")
    }
    configs = (client, *source.parsed.server_configs)
    return [(config.get("username"), config.get("password")) for config in configs]


def _with_endpoint(stack: Stack, settings: EndpointSettings, source: Source) -> Stack:
    definition: dict[str, Any] = {
        "command": [*swarmd_command(), "supervisor-endpoint"],
        "user": str(os.getuid()),
        "environment": {ENDPOINT_VARIABLE: settings.encode(), "GRPC_ENABLE_FORK_SUPPORT": "0"},
        "x-swarmd": {"run_at_boot": True, "notify": True},
        "deploy": {"restart_policy": {"condition": "any"}, **restart_together(1)},
    }
    passwords = {
        PASSWORD_VARIABLE.format(index): (service_name(server["section"], ()), server["password"])
        for index, server in enumerate(source.parsed.server_configs)
        if server["password"]
    }
    definition["x-swarmd"]["secret_env"] = {key: name for key, (name, _) in passwords.items()}
    values = {name: None if text == _STORED else text for name, text in passwords.values()}
    endpoint = build(settings, [Service(SERVICE, definition)], values)
    return replace(
        endpoint,
        services=endpoint.services | stack.services,
        restarted_with=endpoint.restarted_with | stack.restarted_with,
        notices=stack.notices,
        placeholders={value: f"%(ENV_{name})s" for name, value in _private(settings, source)},
    )


def _private(settings: EndpointSettings, source: Source) -> list[tuple[str, str]]:
    """Return the expanded variables, whose values the output must not show."""
    names = set(_REFERENCE.findall(source.config.text)) - {"HOME", "USER", "LOGNAME", "PATH"}
    return [(name, value) for name, value in settings.variables.items() if name in names and value]
