"""Apply the settings and variables of supervisord's unit to the programs, which run outside it."""

import contextlib
import os
import pwd
import re
import resource
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from swarmd.common.text import is_unicode
from swarmd.ctl.importers import systemd_file, systemd_process, systemd_syntax
from swarmd.ctl.importers.directives import Directive, Notice, Section
from swarmd.ctl.importers.draft import ulimit
from swarmd.ctl.importers.systemd_file import Unit
from swarmd.ctl.importers.systemd_filesystem import FileSystem
from swarmd.ctl.supervisord import drop_in
from swarmd.ctl.supervisord.predecessor import is_supervisord_command, read_place
from swarmd.ctl.supervisord.settings import EndpointSettings, find_user, is_inherited
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rules.runtime import capabilities, env_files
from swarmd.rules.settings.options import BY_LABEL, OPTIONS
from swarmd.state.stack_units import DROP_IN_NAME, StackUnit
from swarmd.system.files import trusted_paths
from swarmd.system.files.file_access import User
from swarmd.system.files.flushing import flush_user_files
from swarmd.system.service_managers.units import show_unit

# systemd still applies these. They create the main process's surroundings, or start and stop it.
_KEPT: Final = (
    "ExecStartPre ExecStartPost ExecCondition ExecReload ExecStopPost Environment EnvironmentFile"
    " PassEnvironment UnsetEnvironment User WorkingDirectory UMask PermissionsStartOnly Standard*"
    " Syslog* X-* Restart* StartLimit* Timeout* Runtime*Sec SuccessExitStatus FinalKillSignal"
)
# These only matter with a setting that the drop-in overrides.
_UNUSED: Final = "GuessMainPID ReloadSignal WatchdogSignal"
# A later drop-in may set these, and the holder still starts and stops the programs.
_TOLERATED: Final = ("TimeoutStopSec", "RestartPreventExitStatus", "RestartForceExitStatus")
_OBSTACLES: Final = {
    "DynamicUser": "give it a permanent User=",
    "RefuseManualStart": "remove that line",
    "RefuseManualStop": "remove that line",
    "RootDirectory": "swarmd cannot run in that directory",
    "RootImage": "swarmd cannot run in that image",
}
_DIRECTORIES: Final = {"Runtime": "%t", "State": "%S", "Cache": "%C", "Logs": "%L"}
_HINTS: Final = {
    "PrivateTmp": "the programs share the host's /tmp; swarmd_private_tmp=true gives each of a"
    " program's processes its own",
    "Memory* CPU* Tasks*": "it no longer covers the programs; limit each with swarmd_limit_memory,"
    " swarmd_limit_cpu or swarmd_limit_pids",
    "ExecStop": "this command is not run; ExecStopPost= is",
    "WatchdogSec": "it is turned off; swarmd_watchdog does the same for a program",
    "Group": "the programs have the groups of their user",
    "*": "it does not apply to the programs",
}


def load(name: str) -> Unit:
    """Return the unit without swarmd's own drop-in."""
    path = Path(show_unit("--", name).get("FragmentPath") or name)
    (unit,) = systemd_file.load_all([str(path.with_name(name) if "@." in path.name else path)])
    for title, section in unit.sections.items():
        unit.sections[title] = Section(i for i in section.peek("*") if not _is_in_drop_in(i))
    return unit


def _is_in_drop_in(directive: Directive) -> bool:
    return directive.location.file.endswith(f".d/{DROP_IN_NAME}")


def check_movable(name: str) -> None:
    """Raise FailedPreconditionError if the unit could not start and stop a stack."""
    _check_obstacles(name, *_OBSTACLES)
    unit = load(name)
    later = [file for file in unit.files[1:] if Path(file).name > DROP_IN_NAME]
    for item in unit.service.peek(*drop_in.SETTINGS.keys() - _TOLERATED):
        is_harmless = item.key == "KillMode" and item.value != "none"
        is_own = item.value == drop_in.SETTINGS[item.key]
        if item.location.file in later and not (is_harmless or is_own):
            raise FailedPreconditionError(f"{item.location}: {describe_later(name, item.key)}")


def _check_obstacles(name: str, *keys: str) -> None:
    properties = show_unit("--", name)
    for key in keys:
        if properties.get(key, "") not in ("", "no"):
            raise FailedPreconditionError(f"{name} has {key}=: {_OBSTACLES[key]}")


def describe_later(name: str, key: str) -> str:
    return (
        f"a drop-in of {name} that follows {DROP_IN_NAME} sets {key}=: give it an earlier name,"
        " such as override.conf"
    )


def find_uid(properties: Mapping[str, str]) -> int:
    return find_user(properties.get("User") or "0").uid


def reloads_daemon(name: str) -> bool:
    """Return False if the unit's reload does something else, such as `supervisorctl update`."""
    commands = load(name).service.take_list("ExecReload")
    return not commands or (
        len(commands) == 1 and bool(re.search(r"HUP| reload$", commands[0].value))
    )


def has_wrapper(name: str) -> bool:
    """Return whether a script or a shell starts the unit's supervisord."""
    commands = load(name).service.take_list("ExecStart")
    return not all(is_supervisord_command(item.value.lstrip("-@+!:").split()) for item in commands)


def read_variables(name: str) -> dict[str, str]:
    """Return the variables with which a stopped unit would start."""
    unit, variables = load(name), {}
    for _, word in unit.take_words("Environment"):
        key, _, variables[key] = word.partition("=")
    return variables | read_file_variables(unit)


def read_file_variables(unit: Unit) -> dict[str, str]:
    variables: dict[str, str] = {}
    for directive in unit.service.take_list("EnvironmentFile"):
        with contextlib.suppress(OSError):  # its ExecStartPre= may create the file
            variables |= env_files.load([unit.expand(directive.value)])
    return variables


def convert(name: str, node_pid: int = 0) -> tuple[dict[str, Any], list[Notice]]:
    """Return the Compose keys for every program, and a warning for each setting that is lost."""
    unit = load(name)
    _check_obstacles(name, "DynamicUser")
    section, user = unit.service, find_uid(show_unit("--", name))
    section.consume("DynamicUser")
    _consume_equivalent(section, name, user)
    view = replace(unit, sections={"Service": Section(_file_system_directives(unit))})
    file_system, labels = FileSystem(view), systemd_process.options(unit)
    section.consume(
        *(item.key for item in view.service.peek("*") if view.service.is_consumed(item))
    )
    section.consume(*(f"{kind}Directory*" for kind in (*_DIRECTORIES, "Configuration")))
    privileges = systemd_process.privileges(unit, is_root=not user)
    if not user:  # supervisord dropped these when it switched to a program's user
        privileges |= {"group_add": [], "cap_add": []}
    options = {BY_LABEL[label].name: text for label, text in file_system.labels().items()}
    definition = {
        **privileges,
        **file_system.compose_keys(),
        "oom_score_adj": systemd_process.oom_score(unit),
        "ulimits": {
            key: _reachable(key, value, node_pid)
            for key, value in systemd_process.ulimits(section).items()
            if value is not None
        },
        "x-swarmd": options | {"nice": labels[OPTIONS["nice"].label]},
    }
    notices = {*section.notices(_HINTS), *_warnings(view.service)}
    # The converter warns about how a service would read these files, but systemd reads them.
    lost = sorted(item for item in notices if not item.text.startswith("EnvironmentFile"))
    return {key: value for key, value in definition.items() if value}, lost


def _reachable(name: str, limit: int | dict[str, int], node_pid: int) -> int | dict[str, int]:
    """Lower a limit that cannot be raised, as in a container. systemd does the same."""
    highest = resource.prlimit(node_pid, getattr(resource, f"RLIMIT_{name.upper()}"))[1]
    if highest < 0 or _may_raise_limits():
        return limit
    return ulimit(*(value if 0 <= value <= highest else highest for value in soft_and_hard(limit)))


def soft_and_hard(limit: int | Mapping[str, int]) -> tuple[int, int]:
    return (limit, limit) if isinstance(limit, int) else (limit["soft"], limit["hard"])


def _may_raise_limits() -> bool:
    status, uids = (Path("/proc/self", name).read_text() for name in ("status", "uid_map"))
    effective = int(re.findall(r"CapEff:\s*(\w+)", status)[0], 16)
    has_capability = effective >> capabilities.NAMES.index("CAP_SYS_RESOURCE") & 1
    return bool(has_capability) and uids.split() == ["0", "0", "4294967295"]


def _warnings(section: Section) -> list[Notice]:
    """Return only the warnings about the settings that were read."""
    section.consume("*")
    return section.notices({})


def _consume_equivalent(section: Section, name: str, uid: int) -> None:
    """Consume the settings that keep their effect, or that have none."""
    named = ("ExecStop", "WatchdogSec")
    section.consume(*_KEPT.split(), *_UNUSED.split(), *drop_in.SETTINGS.keys() - named)
    section.accept("WatchdogSec", ("0", "infinity"))
    if has_wrapper(name):
        text = "is replaced: the variables that it sets are stored, but it no longer runs"
        section.warn(section.peek("ExecStart")[-1], text)
    if all(
        re.search(r"supervisorctl.* shutdown|kill ", i.value)
        for i in section.peek("ExecStop")
        if i.value
    ):
        section.consume("ExecStop")
    groups = show_unit("--", name).get("Group", "")
    if groups in ("", pwd.getpwuid(uid).pw_name, str(pwd.getpwuid(uid).pw_gid)):
        section.consume("Group")
    for directive in section.peek("Private*", "Protect*", "Restrict*", "Lock*", "MemoryDeny*"):
        section.accept(directive.key, systemd_syntax.FALSE)
    section.accept("TasksMax", ("infinity",))


def _file_system_directives(unit: Unit) -> Iterator[Directive]:
    """Leave out what the programs shared: systemd still creates the directories."""
    for directive in unit.service.peek("*"):
        root = _DIRECTORIES.get(directive.key.removesuffix("Directory"))
        if root and directive.value:
            paths = " ".join(f"-{root}/{name}" for name in directive.value.split())
            yield Directive("ReadWritePaths", paths, directive.location)
        elif directive.key != "PrivateTmp" and "Directory" not in directive.key:
            yield directive


def merge(definition: dict[str, Any], defaults: Mapping[str, Any]) -> None:
    """Add the unit's keys to a program's definition, which cannot lift one of its restrictions."""
    own = definition["x-swarmd"]
    for name, text in defaults.get("x-swarmd", {}).items():
        if text and OPTIONS[name].type.is_list and own.get(name):
            own[name] += f",{text}"
        elif text and (OPTIONS[name].type.switch or not own.get(name)):
            own[name] = text
    definition["ulimits"] = defaults.get("ulimits", {}) | definition["ulimits"]
    definition |= {key: value for key, value in defaults.items() if key not in definition}


def apply(definition: dict[str, Any], settings: EndpointSettings, record: StackUnit | None) -> None:
    """Add what every process of a deployed stack inherits from supervisord and its unit."""
    definition["ulimits"] = _ulimits(settings, record)
    merge(definition, record.defaults if record else {})


def _ulimits(settings: EndpointSettings, record: StackUnit | None) -> dict[str, Any]:
    """Return the limits for `minfds` and `minprocs`. Only root can exceed its unit's hard limit."""
    limits = dict(settings.ulimits)
    of_unit = record.defaults.get("ulimits", {}) if record else {}
    for name in limits.keys() & of_unit.keys():
        minimum = settings.daemon[{"nofile": "minfds", "nproc": "minprocs"}[name]]
        soft, hard = soft_and_hard(of_unit[name])
        if record and record.uid and hard >= 0:
            minimum = min(minimum, hard)
        limits[name] = ulimit(*(n if n < 0 else max(n, minimum) for n in (soft, hard)))
    return limits


def refresh(
    record: StackUnit, variables: Mapping[str, str] | None, hidden: Mapping[str, int]
) -> list[str]:
    """Update a record at a start of its unit, and return the warnings. `hidden` are passwords."""
    if variables is not None:
        current = {
            name: value
            for name, value in variables.items()
            if is_inherited(name) and name not in hidden and is_unicode(value)
        }
        record.variables = dict.fromkeys(record.variables) | current
    try:
        return read_into(record)
    except SwarmError as error:
        return [f"the settings of {record.name} were not read again: {error}"]


def read_into(record: StackUnit, node_pid: int = 0) -> list[str]:
    """Store the unit's current settings in its record, and return the warnings."""
    record.defaults, notices = convert(record.name, node_pid)
    flush_user_files(_list_files(record.name))  # a boot reads them again
    make_runtime_directories(record.name)
    if not has_wrapper(record.name):
        record.predecessor |= read_place(show_unit("--", record.name))
    return [*map(str, notices), *_describe_dropped(record.name)]


def _describe_dropped(name: str) -> Iterator[str]:
    """Name the unit's variables that swarmd sets for each program, or leaves out."""
    if dropped := sorted(key for key in read_variables(name) if not is_inherited(key)):
        yield (
            f"{name} sets {', '.join(dropped)}, which the programs do not inherit: use"
            " environment= in [supervisord]"
        )


def make_runtime_directories(name: str) -> None:
    """Create the directories that systemd deletes with a stopped unit. Supervisor checks them."""
    properties = show_unit("--", name)
    user = find_user(properties.get("User") or "0")
    for word in properties.get("RuntimeDirectory", "").split():
        make_in_run(f"/run/{word}", user)


def make_in_run(directory: str, owner: User) -> None:
    """Create a directory if it is missing and below /run."""
    with contextlib.suppress(OSError):
        path, exists = trusted_paths.look_up(directory)
        if path.startswith("/run/") and not exists:
            with trusted_paths.open_directory(path, create=True) as descriptor:
                os.fchown(descriptor, owner.uid, owner.gid)


def _list_files(name: str) -> Iterator[Path]:
    unit = load(name)
    yield from (Path(item.location.file) for item in unit.service.peek("*"))
    for directive in unit.service.take_list("EnvironmentFile"):
        yield Path(unit.expand(directive.value).removeprefix("-"))


def with_place(settings: EndpointSettings, record: StackUnit) -> EndpointSettings:
    """Return the settings with the unit's directory and umask."""
    old, place = settings.predecessor, record.predecessor
    old = old and replace(old, directory=place["directory"], umask=place["umask"])
    return replace(settings, predecessor=old)


def with_last_start(settings: EndpointSettings, record: StackUnit | None) -> EndpointSettings:
    """Return the settings with the variables, directory and umask of the unit's last start."""
    if record is None:
        return settings
    own = {name: value for name, value in record.variables.items() if name not in record.fixed}
    variables = {n: v for n, v in {**settings.variables, **own}.items() if v is not None}
    inherited = sorted(variables.keys() & {*settings.inherited, *own})
    return replace(with_place(settings, record), variables=variables, inherited=inherited)
