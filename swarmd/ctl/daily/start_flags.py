"""The flags of `service create` in `start NAME -- COMMAND`, which loads this module on demand."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, cast

import click
from google.protobuf import json_format

from swarmd import api
from swarmd.common.environment import UNBUFFERED
from swarmd.common.text import is_unicode
from swarmd.ctl.client.artifacts import resolve_artifact_flags
from swarmd.ctl.client.connection import connect, reporting_call_errors
from swarmd.ctl.commands.service import change
from swarmd.ctl.commands.service.flags.definitions import create_options
from swarmd.ctl.commands.service.flags.list_flags import parse_environment
from swarmd.ctl.commands.service.flags.service_mode import set_mode
from swarmd.ctl.commands.service.flags.service_spec import merge
from swarmd.ctl.daily import new_program, shell_path
from swarmd.ctl.daily.new_program import Spec
from swarmd.ctl.output.render import warn_wrapped
from swarmd.ctl.settings import Settings
from swarmd.ctl.stacks import file_variables
from swarmd.ctl.values import PairStrings, WholeString, flatten
from swarmd.errors import FailedPreconditionError
from swarmd.rules import labels
from swarmd.rules.display import words
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options, service_warnings, spec_defaults
from swarmd.system import time_zone

_COMMON: Final = (
    *("--env", "--env-file", "--replicas", "--user", "--memory-limit"),
    *("--restart-memory", "--health-cmd", "--health-http", "--schedule"),
)
_HELP_GROUP: Final = "Options for a command (more in `swarmctl service create --help`)"
_HELP: Final = {
    "env": "Set a variable (NAME=VALUE, or NAME to copy it from this shell)",
    "env_file": "Read variables from a .env file. Repeat the command after you change the file",
    "user": "User to run as (default: you, or the user who ran sudo)",
}
_MAX_LISTED: Final = 8
_FROM_ARGUMENTS: Final = ("image", "command", "entrypoint", "args")
_Mount: Final = api.Mount.Type
_MOUNT_TYPES: Final = {"bind": _Mount.BIND, "volume": _Mount.VOLUME, "tmpfs": _Mount.TMPFS}
_LISTS: Final[dict[str, Callable[[api.ServiceSpec], Any]]] = {
    "cap_add": lambda spec: spec.task.container.capability_add,
    "cap_drop": lambda spec: spec.task.container.capability_drop,
    "config_add": lambda spec: spec.task.container.configs,
    "dns_add": lambda spec: spec.task.container.dns_config.nameservers,
    "dns_option_add": lambda spec: spec.task.container.dns_config.options,
    "dns_search_add": lambda spec: spec.task.container.dns_config.search,
    "generic_resource_add": lambda spec: spec.task.resources.reservations.generic,
    "group_add": lambda spec: spec.task.container.groups,
    "host_add": lambda spec: spec.task.container.hosts,
    "network_add": lambda spec: spec.task.networks,
    "placement_pref_add": lambda spec: spec.task.placement.preferences,
    "ulimit_add": lambda spec: spec.task.container.ulimits,
}
"""The lists that a flag replaces, although `service create` only adds to them."""


def load_options(taken: Collection[str]) -> list[click.Parameter]:
    """Return the options, without the spellings to which `start` gives another meaning."""
    loaded = click.command("create")(create_options(lambda: None)).params
    for option in loaded:
        assert isinstance(option, click.Option)
        option.opts = [flag for flag in option.opts if flag not in taken]
        option.help = _HELP.get(option.name, option.help)
        if isinstance(option.type, PairStrings) or option.name in ("bind", "volume"):
            option.type = WholeString()
        vars(option)["help_group"] = _HELP_GROUP
        option.hidden = set(option.opts).isdisjoint(_COMMON)
    loaded.sort(key=lambda option: option.name not in _HELP)
    return [option for option in loaded if any(flag.startswith("--") for flag in option.opts)]


class StartFlags:
    """The flags on the command line. Raises UsageError or SwarmError if they are invalid."""

    def __init__(self, given: Mapping[str, Any]) -> None:
        self._flags = flags = dict(given)
        if "name" in flags:
            raise click.UsageError("--name does not apply: write `start NAME -- COMMAND`.")
        for name in filter(flags.__contains__, _FROM_ARGUMENTS):
            raise click.UsageError(
                f"--{name} does not apply, because NAME and COMMAND describe a host process."
                " For a container, use a Compose file."
            )
        self._variables = _parse_variables(flatten(flags.pop("env", ())))
        self._from_files: dict[str, str] | None = None
        self._env_files = flags.pop("env_file", ())
        if self._env_files:
            found = file_variables.read(self._env_files, prefers_files=True)
            self._from_files = {
                key: new_program.literal(text) for key, text in found.values.items()
            }
            for warning in found.warnings:
                warn_wrapped(warning)
        if "label" in flags:
            flags["label_add"] = tuple(flatten(flags.pop("label")))

    @property
    def path(self) -> str | None:
        """The PATH that the flags set, if any."""
        return self._variables.get("PATH") or (self._from_files or {}).get("PATH")

    @reporting_call_errors()
    def apply(self, fields: Spec, settings: Settings, *, is_new: bool) -> Spec:
        """Return the spec with the flags. Variables and labels are added, and lists replaced."""
        base = json_format.ParseDict(dict(self._with_variables(fields)), api.ServiceSpec())
        spec, flags = api.ServiceSpec(), dict(self._flags)
        spec.CopyFrom(base)
        _choose_mode(spec, flags, is_new=is_new)
        _clear_lists(spec, flags)
        if "constraint" in flags:  # the command exists on this server, so it stays here
            pins = [
                text for text in base.task.placement.constraints if text.startswith("node.id==")
            ]
            flags["constraint"] = (pins[:1], *flags["constraint"])
        if flags.get("artifact") and not options.of_service(base).artifact:
            spec.task.container.dir = ""  # the release
        merge(spec, flags)
        # `start` runs on the program's server.
        spec_defaults.apply_to_program(spec, None if is_new else base, flags, time_zone.read())
        is_new_calendar = spec_defaults.has_calendar(spec) and not spec_defaults.has_calendar(base)
        if is_new_calendar and not spec_defaults.TIME_ZONE.read(spec):
            raise click.UsageError("This server's time zone has no name: add --schedule-timezone.")
        asyncio.run(_resolve(settings, spec, None if is_new else base, flags, self._env_files))
        has_default_zone = is_new_calendar and "schedule_timezone" not in flags
        for warning in service_warnings.of_spec(spec, has_default_zone=has_default_zone):
            warn_wrapped(warning)
        return cast("Spec", json_format.MessageToDict(spec, preserving_proto_field_name=True))

    def _with_variables(self, fields: Spec) -> Spec:
        """Set the variables, and remove those that the files no longer have."""
        own_labels = fields["annotations"].setdefault("labels", {})
        variables = new_program.read_variables(fields)
        earlier = set(own_labels.pop(labels.ENV_FILE_NAMES, "").split(",")) - {""}
        from_files = earlier if self._from_files is None else set(self._from_files)
        defaults = {UNBUFFERED: "1", "PATH": new_program.literal(shell_path.read())}
        if removed := sorted(earlier - from_files - self._variables.keys()):
            warn_wrapped(
                f"this removes {words.listed(removed, _MAX_LISTED)}, because --env-file replaces"
                " the variables of earlier files. To add a file, pass both: --env-file OLD"
                " --env-file NEW"
            )
        for name in earlier - from_files:
            variables.pop(name, None)
            if defaults.get(name):
                variables[name] = defaults[name]
        new_program.write_variables(fields, variables | (self._from_files or {}) | self._variables)
        if names := from_files - self._variables.keys():
            own_labels[labels.ENV_FILE_NAMES] = ",".join(sorted(names))
        return fields


def _parse_variables(texts: list[str]) -> dict[str, str]:
    variables = {}
    for text, entry in zip(texts, parse_environment(texts), strict=True):
        name, equals, value = entry.partition("=")
        if not equals:  # Docker would unset it, and sudo removes most variables.
            raise click.BadParameter(
                f"{name} is not set in this shell, or sudo has removed it: write {name}=VALUE. To"
                f" remove it, run `swarmctl service update --env-rm {name} NAME`",
                param_hint="--env",
            )
        if not is_unicode(entry):
            raise click.BadParameter(f"the variable {name!a} is not UTF-8 text", param_hint="--env")
        variables[name] = new_program.literal(shell_path.read()) if text == "PATH" else value
    return variables


def _choose_mode(spec: api.ServiceSpec, flags: Mapping[str, Any], *, is_new: bool) -> None:
    current = str(spec.WhichOneof("mode")).replace("_", "-")
    needs_job = "schedule" in flags and not current.endswith("job")
    if (mode := flags.get("mode", "replicated-job" if needs_job else current)) == current:
        return
    if not is_new:
        name = spec.annotations.name
        raise FailedPreconditionError(
            f"the mode of {name} cannot change from {current} to {mode}: run `swarmd rm {name}`,"
            " and then repeat this command"
        )
    set_mode(spec, mode)
    if mode.endswith("job"):
        spec.ClearField("update")
        spec.task.ClearField("restart")  # Its default is in `spec_defaults`.


def _clear_lists(spec: api.ServiceSpec, flags: dict[str, Any]) -> None:
    container = spec.task.container
    for name in _LISTS.keys() & flags.keys():
        del _LISTS[name](spec)[:]
    for name in _MOUNT_TYPES.keys() & flags.keys():
        for mount in [item for item in container.mounts if item.type == _MOUNT_TYPES[name]]:
            container.mounts.remove(mount)
    for reference in secret_env.file_references(container) if "secret_add" in flags else ():
        container.secrets.remove(reference)
    if "publish_add" in flags:
        flags.setdefault("ports", ((),))  # removes the others, with their bind addresses


async def _resolve(
    settings: Settings,
    spec: api.ServiceSpec,
    base: api.ServiceSpec | None,
    flags: dict[str, Any],
    env_files: Collection[str],
) -> None:
    async with connect(settings) as control:
        await change.resolve_references(control, spec, flags)
        if base is None and "data_from" in flags and "user" not in flags:
            await change.follow_user(control, spec)
        await resolve_artifact_flags(control, spec, base, env_files)
        await change.warn_about_placement_and_ports(control, spec)
