"""The `swarmd_*` keys of a [program:x] section, which supervisord ignores.

Each has the name of a flag of `swarmctl service create`, and the syntax of its definition.
"""

import difflib
from collections.abc import Callable, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.ctl.compose import short_syntax
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.validators import Diagnostics, Duration, Integer, Size, Validator
from swarmd.ctl.importers import placeholders
from swarmd.ctl.importers.directives import Directive
from swarmd.ctl.importers.supervisor_file import KEY_PREFIX, PROGRAM_SECTIONS, Config, Program
from swarmd.errors import InvalidArgumentError
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import health_checks
from swarmd.rules.settings.options import OPTIONS, InvalidOptionError

_PREFIX: Final = f"{KEY_PREFIX}_"
_COMMAND_VARIABLE: Final = "SUPERVISOR_HEALTH_COMMAND"
_CHECKS: Final = ("health_cmd", "health_http", "health_tcp")


def _validated(validator: Validator) -> Callable[[str], object]:
    return lambda text: validator.read(text, (), Diagnostics())


_FIELDS: Final[Mapping[str, tuple[str, Callable[[str], object]]]] = {
    "health_cmd": ("healthcheck.test", str),
    "health_interval": ("healthcheck.interval", _validated(Duration())),
    "health_timeout": ("healthcheck.timeout", _validated(Duration())),
    "health_start_period": ("healthcheck.start_period", _validated(Duration())),
    "health_retries": ("healthcheck.retries", _validated(Integer(0, 1000))),
    "limit_memory": ("deploy.resources.limits.memory", _validated(Size())),
    "limit_cpu": ("deploy.resources.limits.cpus", short_syntax.parse_cpus),
    "limit_pids": ("deploy.resources.limits.pids", _validated(Integer())),
    "update_parallelism": ("deploy.update_config.parallelism", _validated(Integer())),
    "update_delay": ("deploy.update_config.delay", _validated(Duration())),
}
"""The settings that are not service options, with their Compose keys."""
_MOUNTS: Final = ("hidden_path", "private_tmp", "private_devices")
HARMLESS: Final = (
    *_FIELDS,
    *("health_http", "health_tcp", "health_host", "health_action", "watchdog", "restart_memory"),
    *("restart_max_delay", "notify", "notify_timeout", "auto_port", "socket", "socket_mode"),
    *("reload_signal", "reload_command", "stop_command", "log_retention", "log_retention_size"),
    *("sandbox", *_MOUNTS),
)
"""The keys that grant nothing, and that the owner of any file can therefore use."""
PRIVILEGED: Final = (
    *("writable_path", "read_only_path", "socket_owner", "node_env_file", "nice"),
    *(name for name in OPTIONS if name.endswith(("_directory_mode",))),
    *("runtime_directory", "state_directory", "logs_directory", "cache_directory"),
)
"""Root creates, reads or exposes something for each of these."""


def apply(program: Program, definition: dict[str, Any]) -> None:
    """Add the program's keys to its Compose definition, or raise ConversionError."""
    directives = {_name(item): item for item in program.section.consume(f"{KEY_PREFIX}*")}
    for name, directive in directives.items():
        try:
            _apply(name, program.process.own_keys[directive.key].strip(), definition)
        except (ComposeError, InvalidOptionError) as error:
            raise directive.error(error.reason) from error
        except ValueError as error:
            raise directive.error(str(error)) from error
    for name, directive in directives.items():
        required = OPTIONS[name].requires if name in OPTIONS else ""
        if required and not definition["x-swarmd"].get(required):
            raise directive.error(f"has no effect without {_PREFIX}{required}")
        if name.startswith("health_") and directives.keys().isdisjoint(_CHECKS):
            raise directive.error(f"has no effect without a check, such as {_PREFIX}health_http")
        if name in _CHECKS:
            _check_health(directive, definition)
    update = definition["deploy"]["update_config"]
    if update["parallelism"]:  # a process counts as started only after its startsecs
        update.setdefault("delay", update["monitor"])


def _name(directive: Directive) -> str:
    name = directive.key.removeprefix(_PREFIX)
    if name in (*HARMLESS, *PRIVILEGED):
        return name
    if name in OPTIONS:
        raise directive.error(
            "does not apply to a supervisord.conf: use Supervisor's own setting if it has one, or"
            " else a Compose file"
        )
    typed = name.removeprefix(KEY_PREFIX).replace("-", "_").strip("._")
    similar = difflib.get_close_matches(typed, (*HARMLESS, *PRIVILEGED), n=1)
    hint = f"did you mean {_PREFIX}{similar[0]}?" if similar else "see the manual for the keys"
    raise directive.error(f"is not a key of swarmd: {hint}")


def _apply(name: str, text: str, definition: dict[str, Any]) -> None:
    if not text:
        raise ValueError("is empty: set a value, or remove the line")
    if placeholders.has_templates(text):
        text = _defer_template(name, text, definition)
    is_known = not placeholders.variable_names(text)  # otherwise, the deployment checks it
    if name in _FIELDS:
        path, parse = _FIELDS[name]
        *parents, key = path.split(".")
        target = definition
        for parent in parents:
            target = target.setdefault(parent, {})
        target[key] = parse(text) if is_known else text
        return
    if definition["x-swarmd"].get(name):
        raise ValueError("conflicts with the section's own socket: remove it")
    if is_known:
        OPTIONS[name].parse(text)
    definition["x-swarmd"][name] = text


def _defer_template(name: str, text: str, definition: dict[str, Any]) -> str:
    """Move what differs by process to a place where the node expands it, and return the rest."""
    port, slash, path = text.partition("/")
    if name == "health_cmd":
        definition["environment"][_COMMAND_VARIABLE] = placeholders.render_templates(text)
        return f'eval "${_COMMAND_VARIABLE}"'
    if name not in _CHECKS or placeholders.has_templates(path):
        raise ValueError("cannot differ by process; only a health check's command or port can")
    if not placeholders.without_templates(port, "0").isdecimal():
        raise ValueError("must begin with a port, such as 80%(process_num)02d")
    definition["labels"][supervisor_programs.HEALTH_PORT] = placeholders.render_templates(port)
    return slash + path if name == "health_http" else "auto"


def _check_health(directive: Directive, definition: Mapping[str, Any]) -> None:
    """Raise the manager's error for a missing port or a second check, but with its line."""
    spec = api.ServiceSpec()
    container = spec.task.container
    container.image = "host"
    container.labels.update({key: text for key, text in definition["labels"].items() if text})
    container.healthcheck.test.extend(
        ["CMD"] if "test" in definition.get("healthcheck", {}) else []
    )
    for name in ("health_http", "health_tcp", "auto_port", "socket"):
        if value := definition["x-swarmd"].get(name):
            text = value[0] if isinstance(value, list) else value
            spec.annotations.labels[OPTIONS[name].label] = text
    try:
        health_checks.check_spec(spec)
    except InvalidArgumentError as error:
        given = sum(bool(definition["x-swarmd"].get(name)) for name in _CHECKS)
        if given + len(container.healthcheck.test) > 1:
            raise directive.error("conflicts with another health check: remove one") from error
        raise directive.error("needs a port, such as 8000 or 80%(process_num)02d") from error


def restrict(program: Program, definition: dict[str, Any], owner: str) -> None:
    """Keep the keys from giving an unprivileged owner any rights, or raise ConversionError."""
    for directive in program.section.peek(f"{KEY_PREFIX}*"):
        if _name(directive) in PRIVILEGED:
            raise directive.error(f"needs a supervisord that runs as root, not as {owner}")
    # A setuid program, such as sudo, would trust a file system that the owner has arranged.
    own = definition["x-swarmd"]
    if any(OPTIONS[name].parse(own[name]) for name in _MOUNTS if name in own):
        definition["security_opt"] = ["no-new-privileges:true"]


def check_sections(config: Config) -> None:
    """Raise ConversionError for a key outside a program's section."""
    for name, section in config.sections.items():
        for directive in (
            () if name.startswith(PROGRAM_SECTIONS) else section.peek(f"{KEY_PREFIX}*")
        ):
            raise directive.error(f"has no effect in [{name}]: move it to a [program:x] section")
