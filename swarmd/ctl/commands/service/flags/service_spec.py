"""Build or update a service spec from flags, leaving unspecified fields unchanged."""

import os
import secrets
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import images, services
from swarmd.ctl import release_links
from swarmd.ctl.commands.service.flags.list_flags import (
    edit_map,
    labels_from_flags,
    merge_lists,
    parse_environment,
    parse_generic_resources,
    parse_ulimit,
)
from swarmd.ctl.commands.service.flags.mounts import merge_mounts
from swarmd.ctl.commands.service.flags.ports import merge_ports
from swarmd.ctl.commands.service.flags.service_mode import merge_mode, set_mode
from swarmd.ctl.values import flatten, parse_bytes, parse_duration, parse_nano_cpus, parse_options
from swarmd.rules.networking import domains
from swarmd.rules.releases.artifact_sources import normalize_inner_directory
from swarmd.rules.replicas import overlap, traits
from swarmd.rules.runtime import confinement, replica_data, security_options
from swarmd.rules.settings import spec_defaults
from swarmd.rules.settings.options import (
    OPTIONS,
    PREFIX,
    InvalidOptionError,
    of_service,
    set_option,
)

Flags = Mapping[str, Any]
_Condition: Final = api.RestartPolicy.RestartCondition
_SCALAR_FIELDS: Final = (
    *("image", "hostname", "dir", "user", "tty", "open_stdin", "read_only", "oom_score_adj"),
)
_SETTING_PREFIXES: Final = (PREFIX, "swarm.cronjob.", "com.docker.stack.")
"""Labels that hold settings. `--label` replaces all other labels, but keeps these."""
_RETRY_FLAGS: Final = frozenset({"restart_delay", "restart_max_attempts", "restart_window"})
_CONDITIONS: Final = {
    "none": _Condition.NONE,
    "failure": _Condition.ON_FAILURE,
    "on-failure": _Condition.ON_FAILURE,
    "any": _Condition.ANY,
}
_UPDATE_KINDS: Final = ("update", "rollback")


def new_spec(flags: Flags) -> api.ServiceSpec:
    """Build the spec for `service create`.

    Both SwarmKit's --name and --image flags and Docker's `IMAGE [COMMAND...]` arguments are
    accepted. With --image, the positional arguments are the command; the first is skipped if it
    repeats the image.
    """
    positional = list(flags.get("positional") or ())
    image = flags["image"] or ""
    if positional and image in ("", positional[0]):
        image = positional.pop(0)
    if not image or not (flags["name"] or flags.get("positional")):
        raise click.UsageError(
            "--name and --image are mandatory unless IMAGE is given as an argument"
        )
    if positional and flags.get("args"):
        args = shlex.join(flatten(flags["args"]))
        raise click.UsageError(
            f"two lists of arguments: --args {args}, and {shlex.join(positional)!r}"
        )
    spec = api.ServiceSpec()
    spec.annotations.name = flags["name"] or _generate_name(image)
    set_mode(spec, flags["mode"] or ("replicated-job" if flags["schedule"] else "replicated"))
    spec.task.container.args.extend(positional)
    spec.task.restart.condition = _Condition.ANY
    merge(spec, {**flags, "image": image})
    return spec


def check_command(spec: api.ServiceSpec) -> None:
    """Raise UsageError if a host process has no command."""
    container = spec.task.container
    if images.is_host(container.image) and not container.command and not container.args:
        name = spec.annotations.name
        raise click.UsageError(
            "a host process needs a command: "
            f"swarmctl service create --name {name} {container.image} COMMAND"
        )


def _generate_name(image: str) -> str:
    """Generate a service name from the image name and a random suffix."""
    base = image.rpartition("/")[2].partition("@")[0].partition(":")[0].lower()
    return f"{base.replace('.', '-').replace('_', '-')}-{secrets.token_hex(3)}"


def merge(spec: api.ServiceSpec, flags: Flags) -> None:
    """Apply the flags that were set. Raise UsageError or BadParameter for invalid flags."""
    flags = {name: value for name, value in flags.items() if value is not None and value != ()}
    old = api.ServiceSpec(annotations=spec.annotations, task=spec.task)
    domain_port = domains.named_port(spec) if of_service(spec).domains else None
    domains.unmark(spec)
    could_overlap = spec_defaults.starts_first(spec)
    configured = {field.name for field, _ in spec.ListFields()}
    if flags.get("force"):
        spec.task.force_update += 1
    for step in (
        _remove_replaced_check,
        _merge_annotations,
        _merge_service_options,
        merge_mode,
        _merge_container,
        _merge_process,
        _merge_health_check,
        _merge_resources,
        _merge_swap,
        merge_ports,
        _merge_update_configs,
        _merge_restart_policy,
        _merge_placement,
        _merge_log_driver,
        _merge_capabilities,
        _merge_security_options,
        merge_mounts,
        merge_lists,
    ):
        step(spec, flags)
    confinement.mark(spec, old)  # A Docker manager does not.
    if domain_port and ("publish_add" in flags or "publish_rm" in flags):
        _keep_domain_port(spec, domain_port)
    domains.mark(spec)
    replica_data.mark(spec)
    can_overlap = spec_defaults.starts_first(spec)
    is_unsafe = not overlap.allows(overlap.Occasion.BY_DEFAULT, traits.of_spec(spec))
    if can_overlap != could_overlap and (of_service(spec).domains or is_unsafe):
        for kind in _UPDATE_KINDS:
            if f"{kind}_order" not in flags and not (can_overlap and kind in configured):
                overlap.set_order(spec, kind, starts_first=can_overlap)


def _keep_domain_port(spec: api.ServiceSpec, port: int) -> None:
    """Keep the domains from falling back to port 80 if no single published port remains."""
    if not domains.named_port(spec) and domains.target_port(spec) not in (0, port):
        set_option(spec, OPTIONS["domain_port"], str(port))


def _merge_annotations(spec: api.ServiceSpec, flags: Flags) -> None:
    if "name" in flags:
        spec.annotations.name = flags["name"]
    if "label" in flags:
        for key in list(spec.annotations.labels):
            if not key.startswith(_SETTING_PREFIXES):
                del spec.annotations.labels[key]
    # Removals come first, so that they cannot undo a label that the same command sets.
    edit_map(spec.annotations.labels, flags.get("label_rm", ()), labels_from_flags(flags))
    added = parse_options(flags.get("container_label_add", ()))
    edit_map(spec.task.container.labels, flags.get("container_label_rm", ()), added)


def _merge_service_options(spec: api.ServiceSpec, flags: Flags) -> None:
    as_labels = labels_from_flags(flags) | parse_options(flags.get("container_label_add", ()))
    for name, option in OPTIONS.items():
        if name not in flags:
            continue
        if option.type.switch:
            text = option.type.switch[flags[name]]
        else:
            text = ",".join(flags[name]) if option.type.is_list else flags[name]
        if as_labels.get(option.label, text) != text:
            raise click.UsageError(f"{option.flag} conflicts with the label {option.label}")
        try:
            option.parse(text)
        except InvalidOptionError as error:
            raise click.BadParameter(f"{text!r}: {error.reason}", param_hint=option.flag) from error
        set_option(spec, option, text)
    if flags.get("pin") is False and of_service(spec).data_directory:
        raise click.UsageError(
            "--no-pin has no effect on a service with a data directory: use `swarmctl data move`"
            " to move a replica"
        )


def _merge_security_options(spec: api.ServiceSpec, flags: Flags) -> None:
    for text in flags.get("security_opt", ()):
        try:
            security_options.apply(spec.task.container, text)
        except ValueError as error:
            raise click.BadParameter(f"{text!r}: {error}", param_hint="--security-opt") from error


def _merge_container(spec: api.ServiceSpec, flags: Flags) -> None:
    container = spec.task.container
    for name in _SCALAR_FIELDS:
        if name in flags:
            setattr(container, name, flags[name])
    if "image" in flags and spec.task.placement.platforms:
        del spec.task.placement.platforms[:]  # they described the previous image
    if "dir" in flags and images.is_host(container.image):
        container.dir = _resolve_host_directory(flags["dir"], spec)
    lists = {name: flatten(flags[name]) for name in ("command", "args") if name in flags}
    if "entrypoint" in flags:
        if "command" in flags:
            raise click.UsageError("--command conflicts with --entrypoint: both set the command")
        lists["command"] = _split_entrypoint(flags["entrypoint"])
    if "env" in flags or "env_file" in flags:
        lists["env"] = parse_environment(flatten(flags.get("env", ())), flags.get("env_file", ()))
    for name, values in lists.items():
        field = getattr(container, name)
        del field[:]
        field.extend(values)


def _resolve_host_directory(text: str, spec: api.ServiceSpec) -> str:
    """Resolve a relative working directory against the artifact, or else the current directory."""
    if text.startswith(("/", "{{")) or not text:
        return text
    if of_service(spec).artifact is not None:
        return normalize_inner_directory(text)
    base = Path.cwd() if ".." in Path(text).parts else release_links.working_directory()
    path = os.path.normpath(base / text)
    click.echo(f'--dir: "{text}" resolves to {path}', err=True)
    return path


def _split_entrypoint(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r}: {error}", param_hint="--entrypoint") from error


def _merge_process(spec: api.ServiceSpec, flags: Flags) -> None:
    container = spec.task.container
    if "init" in flags:
        container.init.value = flags["init"]
    if "stop_signal" in flags:
        container.stop_signal = flags["stop_signal"]
    if "stop_grace_period" in flags:
        grace = parse_duration(flags["stop_grace_period"], "--stop-grace-period")
        container.stop_grace_period.CopyFrom(grace)
    if "pids_limit" in flags:
        container.pidsLimit = flags["pids_limit"]
    if "ulimit" in flags:
        del container.ulimits[:]
        container.ulimits.extend(map(parse_ulimit, flatten(flags["ulimit"])))
    if "isolation" in flags:
        name = f"ISOLATION_{flags['isolation'].upper()}"
        container.isolation = api.ContainerSpec.Isolation.Value(name)
    if "credential_spec" in flags:
        _credential_spec(container, flags["credential_spec"])


def _credential_spec(container: api.ContainerSpec, text: str) -> None:
    kind, separator, value = text.partition("://")
    if not separator or kind not in ("file", "registry", "config") or not value:
        raise click.BadParameter(
            f"{text!r} is not file://NAME, registry://NAME or config://NAME",
            param_hint="--credential-spec",
        )
    setattr(container.privileges.credential_spec, kind, value)


def _remove_replaced_check(spec: api.ServiceSpec, flags: Flags) -> None:
    """Remove the service's health check if the flags set one, because it can have only one."""
    if any(map(flags.get, ("no_healthcheck", "health_cmd", "health_http", "health_tcp"))):
        if test := spec.task.container.healthcheck.test:
            del test[:]
        for name in ("health_http", "health_tcp"):
            spec.annotations.labels.pop(OPTIONS[name].label, None)


def _merge_health_check(spec: api.ServiceSpec, flags: Flags) -> None:
    check = spec.task.container.healthcheck
    if flags.get("no_healthcheck"):
        if any(name.startswith("health_") for name in flags):
            raise click.UsageError("--no-healthcheck conflicts with --health-* options")
        check.Clear()
        check.test.append("NONE")
        return
    if "health_cmd" in flags:
        del check.test[:]
        if flags["health_cmd"]:  # an empty shell command would always pass
            check.test.extend(["CMD-SHELL", flags["health_cmd"]])
    for name in ("interval", "timeout", "start_period", "start_interval"):
        if f"health_{name}" in flags:
            flag = f"--health-{name.replace('_', '-')}"
            getattr(check, name).CopyFrom(parse_duration(flags[f"health_{name}"], flag))
    if "health_retries" in flags:
        check.retries = flags["health_retries"]


def _merge_resources(spec: api.ServiceSpec, flags: Flags) -> None:
    for suffix, field in (("reservation", "reservations"), ("limit", "limits")):
        if f"memory_{suffix}" in flags:
            amount = parse_bytes(flags[f"memory_{suffix}"], f"--memory-{suffix}")
            getattr(spec.task.resources, field).memory_bytes = amount
        if f"cpu_{suffix}" in flags:
            amount = parse_nano_cpus(flags[f"cpu_{suffix}"], f"--cpu-{suffix}")
            getattr(spec.task.resources, field).nano_cpus = amount
    if "generic_resources" in flags:
        resources = parse_generic_resources(flags["generic_resources"], "--generic-resources")
        del spec.task.resources.reservations.generic[:]
        spec.task.resources.reservations.generic.extend(resources)


def _merge_swap(spec: api.ServiceSpec, flags: Flags) -> None:
    if "memory_swap" in flags:
        unlimited = flags["memory_swap"] == "-1"
        swap = -1 if unlimited else parse_bytes(flags["memory_swap"], "--memory-swap")
        spec.task.resources.swap_bytes.value = swap
    if "memory_swappiness" in flags:
        if flags["memory_swappiness"] < 0:
            spec.task.resources.ClearField("memory_swappiness")
        else:
            spec.task.resources.memory_swappiness.value = flags["memory_swappiness"]


def _merge_update_configs(spec: api.ServiceSpec, flags: Flags) -> None:
    for kind in _UPDATE_KINDS:
        is_new = not spec.HasField(kind)
        config = getattr(spec, kind)  # reading an unset field does not create it
        _merge_update_config(config, kind, flags)
        if is_new and spec.HasField(kind) and f"{kind}_parallelism" not in flags:
            config.parallelism = 1  # the field's default of 0 would replace all tasks at once


def _merge_update_config(config: api.UpdateConfig, prefix: str, flags: Flags) -> None:
    """Apply the --update-* or --rollback-* flags, depending on `prefix`."""
    setters: dict[str, Callable[[Any], None]] = {
        "parallelism": lambda value: setattr(config, "parallelism", value),
        "delay": lambda value: config.delay.CopyFrom(parse_duration(value, f"--{prefix}-delay")),
        "monitor": lambda value: config.monitor.CopyFrom(
            parse_duration(value, f"--{prefix}-monitor")
        ),
        "max_failure_ratio": lambda value: setattr(config, "max_failure_ratio", value),
        "on_failure": lambda value: setattr(
            config, "failure_action", api.UpdateConfig.FailureAction.Value(value.upper())
        ),
        "order": lambda value: setattr(
            config, "order", api.UpdateConfig.UpdateOrder.Value(value.replace("-", "_").upper())
        ),
    }
    for name, setter in setters.items():
        if f"{prefix}_{name}" in flags:
            config.SetInParent()
            setter(flags[f"{prefix}_{name}"])


def _merge_restart_policy(spec: api.ServiceSpec, flags: Flags) -> None:
    restart = spec.task.restart
    if not spec.task.HasField("restart") and not _RETRY_FLAGS.isdisjoint(flags):
        restart.condition = _Condition.ANY  # no policy means ANY, but an empty one means NONE
    if flags.get("restart_max_attempts") and services.is_job(api.Service(spec=spec)):
        restart.condition = restart.condition or _Condition.ON_FAILURE  # A job's default is NONE.
    if "restart_condition" in flags:
        restart.condition = _CONDITIONS[flags["restart_condition"]]
    if "restart_delay" in flags:
        restart.delay.CopyFrom(parse_duration(flags["restart_delay"], "--restart-delay"))
    if "restart_max_attempts" in flags:
        restart.max_attempts = flags["restart_max_attempts"]
    if "restart_window" in flags:
        restart.window.CopyFrom(parse_duration(flags["restart_window"], "--restart-window"))


def _merge_placement(spec: api.ServiceSpec, flags: Flags) -> None:
    if "constraint" in flags:
        del spec.task.placement.constraints[:]
        spec.task.placement.constraints.extend(flatten(flags["constraint"]))


def _merge_log_driver(spec: api.ServiceSpec, flags: Flags) -> None:
    """Apply the logging flags. Options alone apply to the current or default driver."""
    driver = spec.task.log_driver
    if "log_driver" in flags:
        driver.name = flags["log_driver"]
    if "log_driver" in flags or "log_opt" in flags:
        driver.options.clear()
        driver.options.update(parse_options(flatten(flags.get("log_opt", ()))))


def _merge_capabilities(spec: api.ServiceSpec, flags: Flags) -> None:
    container = spec.task.container
    for flag, add_to, remove_from in (
        ("add_capability", container.capability_add, container.capability_drop),
        ("rm_capability", container.capability_drop, container.capability_add),
    ):
        for name in flatten(flags.get(flag, ())):
            canonical = security_options.capability(name)
            remove_from[:] = [
                other for other in remove_from if security_options.capability(other) != canonical
            ]
            if name not in add_to:
                add_to.append(name)
