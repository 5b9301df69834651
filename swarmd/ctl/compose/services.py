"""Convert a canonical Compose service definition to a ServiceSpec.

References to secrets and configs contain only names. Their IDs are resolved during deployment.
"""

import copy
import re
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from swarmd import api
from swarmd.api import images, times
from swarmd.api.networks import NODES
from swarmd.common.text import NAME, NAME_RULE
from swarmd.ctl.compose import artifacts, service_options
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.mounts import absolute_path, build_mounts
from swarmd.ctl.compose.objects import (
    LOCAL_NETWORKS,
    accepts_host_processes,
    full_name,
    joins_overlay_by_default,
    service_networks,
    stack_labels,
)
from swarmd.ctl.compose.project import LoadContext, Project
from swarmd.rules.labels import STACK_IMAGE
from swarmd.rules.networking import domains, listening, routing_mesh
from swarmd.rules.releases.artifact_sources import is_inner_directory, normalize_inner_directory
from swarmd.rules.runtime import secret_env, security_options
from swarmd.rules.scheduling import constraints, resources
from swarmd.rules.settings import options, spec_defaults

_NANO: Final = 10**9
_WORLD_READABLE: Final = 0o444
_MAX_NAME_LENGTH: Final = 63
_Condition: Final = api.RestartPolicy.RestartCondition
_CONDITIONS: Final = {
    "none": _Condition.NONE,
    "on-failure": _Condition.ON_FAILURE,
    "any": _Condition.ANY,
}
_RESTART: Final = {  # values of the service-level `restart` key
    "no": _Condition.NONE,
    "always": _Condition.ANY,
    "unless-stopped": _Condition.ANY,
    "on-failure": _Condition.ON_FAILURE,
}
_DEPLOY_ALIASES: Final = {
    "cpus": ("resources", "limits", "cpus"),
    "mem_limit": ("resources", "limits", "memory"),
    "mem_reservation": ("resources", "reservations", "memory"),
    "pids_limit": ("resources", "limits", "pids"),
    "scale": ("replicas",),
}
_NO_DEFAULT: Final = {
    "user": "user is missing: name the account that runs the program. There is no default with"
    " several servers, or if a grant or existing data has several users",
    "schedule_timezone": "the server has reported no time zone: set schedule_timezone under"
    " x-swarmd, for example to UTC",
}
Value = Mapping[str, Any]


def service_spec(
    stack: str, name: str, service: Value, project: Project, context: LoadContext
) -> tuple[api.ServiceSpec, list[str]]:
    """Return the spec and the warnings about its ports; raise ComposeError."""
    key_path = ("services", name)
    image = service.get("image", "")
    if not image:
        reason = f"image is missing: {_describe_image_choices(name, project)}"
        raise ComposeError(reason, (*key_path, "image") if "image" in service else key_path)
    if not images.is_image_name(image):
        raise ComposeError(f"{excerpt(image)!r} is not a valid image name", (*key_path, "image"))
    deploy = _deploy_settings(service, key_path)
    spec = api.ServiceSpec()
    spec.annotations.name = _validate_name(f"{stack}_{name}", key_path)
    spec.annotations.labels.update(stack_labels(stack, deploy.get("labels")))
    spec.annotations.labels[STACK_IMAGE] = image
    _set_mode(spec, deploy, (*key_path, "deploy"))
    container = spec.task.container
    container.labels.update(stack_labels(stack, service.get("labels")))
    _set_basic_fields(container, service)
    container.dir = working_dir(service, context)
    _set_collection_fields(container, service, key_path)
    container.mounts.extend(
        build_mounts(stack, service, project.section("volumes"), context, key_path)
    )
    for kind in ("secret", "config"):
        names = _full_names(kind, stack, project)
        _add_references(
            container, kind, service.get(f"{kind}s", ()), names, (*key_path, f"{kind}s")
        )
    _set_credential_spec(container, service, _full_names("config", stack, project), key_path)
    _set_resources(spec.task, deploy.get("resources", {}))
    _set_restart_policy(spec.task, service, deploy, key_path)
    _set_placement(spec.task, deploy.get("placement", {}), (*key_path, "deploy", "placement"))
    _set_update_configs(spec, deploy)
    service_options.apply(spec, service, key_path)
    artifacts.resolve(spec, _full_names("secret", stack, project), context, key_path)
    _add_secret_variables(spec, _full_names("secret", stack, project), key_path)
    had_mesh = NODES in context.network_drivers and any(
        port.publish_mode == api.PortConfig.INGRESS
        for port in domains.own_ports(context.deployed.get(name, api.ServiceSpec()))
    )
    warnings = _set_endpoint(
        spec, service, key_path, mesh=had_mesh or joins_overlay_by_default(service, context)
    )
    service_options.resolve_domains(spec, service, _full_names("secret", stack, project), key_path)
    _check_no_network(stack, name, spec, project, context)
    spec.task.networks.extend(_build_attachments(stack, name, service, project, context))
    if not images.is_host(image):  # as in Docker; a host process keeps its first network first
        spec.task.networks.sort(key=lambda attachment: attachment.target)
    if "logging" in service:
        spec.task.log_driver.name = service["logging"].get("driver", "")
        spec.task.log_driver.options.update(service["logging"].get("options", {}))
    return spec, warnings


def apply_defaults(
    spec: api.ServiceSpec, service: Value, context: LoadContext, key_path: KeyPath
) -> list[spec_defaults.Setting]:
    """Write the defaults, and return the settings that got one. Raise ComposeError."""
    unset = [row.setting for row in spec_defaults.find_unset(spec, context.source) if row.is_kept]
    for row in spec_defaults.apply_kept(spec, context.kept):
        raise ComposeError(_NO_DEFAULT[row.setting.name], key_path)
    deploy = service.get("deploy", {})
    explicit = [
        f"{kind}_order"
        for kind in ("update", "rollback")
        if "order" in deploy.get(f"{kind}_config", {})
    ]
    return unset + spec_defaults.apply_others(spec, context.source, explicit)


def _check_no_network(
    stack: str, name: str, spec: api.ServiceSpec, project: Project, context: LoadContext
) -> None:
    """Refuse a setting that should keep the service from the outside, but would not."""
    service, section = project.section("services")[name], project.section("networks")
    is_process = images.is_host(service["image"])
    keys = service_networks(name, service, section, context)
    names = [full_name(stack, key, section) for key in keys]
    fix = "give it only a network with `internal: true`"
    if is_process:
        fix += ", and set `private_network: true` under x-swarmd"
    has_no_network = service.get("network_mode") == "none" or (is_process and "none" in names)
    if has_no_network and (is_process or context.as_compose):
        key = "network_mode" if "network_mode" in service else "networks"
        raise ComposeError(f"the network `none` is not supported: {fix}", ("services", name, key))
    is_internal = names and all(
        section.get(key, {}).get("internal") or network in context.internal_networks
        for key, network in zip(keys, names, strict=True)
    )
    if is_process and is_internal and not options.of_service(spec).private_network:
        raise ComposeError(
            "an internal network does not keep a host process from reaching the outside: set"
            " `private_network: true` under x-swarmd, or add a network that is not internal",
            ("services", name, "networks"),
        )


def has_build(name: str, project: Project) -> bool:
    """Return whether a file has a `build` section for the service, which swarmd ignores."""
    build = ("services", name, "build")
    return any(source.nearest(build) == build for source in project.sources)


def _describe_image_choices(name: str, project: Project) -> str:
    as_process = "add `image: host` to run its command directly on the server"
    if has_build(name, project):
        return (
            "swarmd does not build images. Add `image: NAME` beside `build` and run `docker compose"
            f" build`, or {as_process}"
        )
    return f"name a container image, or {as_process}"


def _deploy_settings(service: Value, key_path: KeyPath) -> Value:
    """Return the `deploy` section, including the settings that have a key in the service too."""
    deploy: dict[str, Any] = copy.deepcopy(service.get("deploy", {}))
    for key in filter(service.__contains__, _DEPLOY_ALIASES):
        section, path = deploy, _DEPLOY_ALIASES[key]
        for name in path[:-1]:
            section = section.setdefault(name, {})
        section.setdefault(path[-1], service[key])
        if Decimal(section[path[-1]]) != Decimal(service[key]):
            reason = f"conflicts with deploy.{'.'.join(path)}: remove one of them"
            raise ComposeError(reason, (*key_path, key))
    return deploy


def _build_attachments(
    stack: str, name: str, service: Value, project: Project, context: LoadContext
) -> Iterator[api.NetworkAttachmentConfig]:
    """Yield the service's network attachments, adding its Compose name as an alias.

    A host process already has the host's network and cannot join Docker Engine networks, so those
    attachments are skipped.
    """
    section = project.section("networks")
    is_process = images.is_host(service["image"])
    for key, settings in service_networks(name, service, section, context).items():
        network = full_name(stack, key, section)
        if is_process and (
            network in LOCAL_NETWORKS
            or not accepts_host_processes(network, section.get(key, {}), context)
        ):
            continue
        if network in LOCAL_NETWORKS:
            yield api.NetworkAttachmentConfig(target=network)
        elif context.has_overlay:
            yield api.NetworkAttachmentConfig(
                target=network,
                aliases=dict.fromkeys([*settings.get("aliases", ()), name]),
                driver_attachment_opts=settings.get("driver_opts", {}),
            )


def _validate_name(name: str, key_path: KeyPath) -> str:
    if len(name) > _MAX_NAME_LENGTH:
        raise ComposeError(
            f"the name {excerpt(name)} has over {_MAX_NAME_LENGTH} characters", key_path
        )
    if not NAME.fullmatch(name):
        raise ComposeError(f"invalid name {excerpt(name)}: {NAME_RULE}", key_path)
    return name


def _set_mode(spec: api.ServiceSpec, deploy: Value, key_path: KeyPath) -> None:
    mode, replicas = deploy.get("mode", "replicated"), deploy.get("replicas")
    if mode.startswith("global"):
        if replicas is not None:
            raise ComposeError(f"replicas cannot be used with mode {mode}", key_path)
        getattr(spec, mode.replace("-", "_")).SetInParent()
    elif mode == "replicated":
        spec.replicated.replicas = 1 if replicas is None else replicas
    else:
        spec.replicated_job.max_concurrent = 1 if replicas is None else replicas
        spec.replicated_job.total_completions = 1 if replicas is None else replicas


def _set_basic_fields(container: api.ContainerSpec, service: Value) -> None:
    """Set the container fields that map directly to a Compose key."""
    for key, field in (
        ("image", "image"),
        ("hostname", "hostname"),
        ("user", "user"),
        ("tty", "tty"),
        ("stdin_open", "open_stdin"),
        ("read_only", "read_only"),
        ("stop_signal", "stop_signal"),
        ("oom_score_adj", "oom_score_adj"),
    ):
        if key in service:
            setattr(container, field, service[key])
    container.command.extend(service.get("entrypoint", ()))
    container.args.extend(service.get("command", ()))
    container.sysctls.update(service.get("sysctls", {}))
    if "init" in service:
        container.init.value = service["init"]
    if "isolation" in service:
        value = f"ISOLATION_{service['isolation'].upper()}"
        container.isolation = api.ContainerSpec.Isolation.Value(value)
    _set_duration(container, "stop_grace_period", service.get("stop_grace_period"))


def working_dir(service: Value, context: LoadContext) -> str:
    """Return the working directory. A host process's is relative to its artifact or the project."""
    directory: str = service.get("working_dir", "")
    if not directory or directory.startswith(("/", "{{")) or not images.is_host(service["image"]):
        return directory
    if service_options.has_artifact(service) and is_inner_directory(directory):
        return normalize_inner_directory(directory)
    return absolute_path(directory, context)


def _set_collection_fields(container: api.ContainerSpec, service: Value, key_path: KeyPath) -> None:
    """Set the container's lists and nested messages, sorting lists whose order is irrelevant."""
    environment = service.get("environment", {})
    container.env.extend(
        sorted(name if text is None else f"{name}={text}" for name, text in environment.items())
    )
    for entry in service.get("extra_hosts", ()):
        host, _, address = entry.partition(":")
        container.hosts.append(f"{address} {host}")
    container.dns_config.nameservers.extend(service.get("dns", ()))
    container.dns_config.search.extend(service.get("dns_search", ()))
    container.dns_config.options.extend(service.get("dns_opt", ()))
    if not container.dns_config.ByteSize():
        container.ClearField("dns_config")
    added = security_options.capability_list(service.get("cap_add", ()))
    dropped = security_options.capability_list(service.get("cap_drop", ()))
    container.capability_add.extend(added)
    container.capability_drop.extend(name for name in dropped if name not in added)
    container.groups.extend(service.get("group_add", ()))
    for index, text in enumerate(service.get("security_opt", ())):
        try:
            security_options.apply(container, text)
        except security_options.UnsupportedError:
            continue  # reported by ignored.py
        except ValueError as error:
            raise ComposeError(
                f"{excerpt(text)}: {error}", (*key_path, "security_opt", index)
            ) from error
    for name, ulimit in sorted(service.get("ulimits", {}).items()):
        container.ulimits.add(name=name, soft=ulimit["soft"], hard=ulimit["hard"])
    if "healthcheck" in service:
        _set_health_check(container.healthcheck, service["healthcheck"], (*key_path, "healthcheck"))


def _set_health_check(check: api.HealthConfig, settings: Value, key_path: KeyPath) -> None:
    check.SetInParent()
    if settings.get("disable"):
        if settings.get("test"):
            raise ComposeError("test and disable cannot be used together", key_path)
        check.test.append("NONE")
        return
    check.test.extend(settings.get("test", ()))
    check.retries = settings.get("retries", 0)
    for field in ("interval", "timeout", "start_period", "start_interval"):
        _set_duration(check, field, settings.get(field))


def _full_names(kind: str, stack: str, project: Project) -> dict[str, str]:
    """Map the file's secret or config names to their names in the cluster."""
    section = project.section(f"{kind}s")
    return {name: full_name(stack, name, section) for name in section}


def _add_references(
    container: api.ContainerSpec,
    kind: str,
    entries: Sequence[Value],
    names: Mapping[str, str],
    key_path: KeyPath,
) -> None:
    # Files of a host process default to its user. Docker Engine requires an explicit owner.
    owner, files = "" if images.is_host(container.image) else "0", []
    for index, entry in enumerate(entries):
        file = api.FileTarget(
            name=entry.get("target") or entry["source"],
            uid=entry.get("uid") or owner,
            gid=entry.get("gid") or owner,
            mode=entry.get("mode", _WORLD_READABLE),
        )
        files.append((_look_up_name(kind, entry["source"], names, (*key_path, index)), file))
    references = getattr(container, f"{kind}s")
    for name, file in sorted(files, key=lambda pair: pair[0]):
        references.add(**{f"{kind}_name": name}, file=file)


def _add_secret_variables(
    spec: api.ServiceSpec, names: Mapping[str, str], key_path: KeyPath
) -> None:
    """Replace the keys of secrets in the options with full names, and add their references."""
    values = options.of_service(spec)

    def look_up(option: str, key: str) -> str:
        return _look_up_name("secret", key, names, (*key_path, service_options.KEY, option))

    pairs = values.secret_env
    for option, items in {
        "secret_env": [f"{variable}={look_up('secret_env', key)}" for variable, key in pairs],
        "secret_env_file": [look_up("secret_env_file", key) for key in values.secret_env_file],
    }.items():
        options.set_option(spec, options.OPTIONS[option], ",".join(items))
    for name in secret_env.names(options.of_service(spec)):
        if name not in secret_env.references(spec.task.container):
            spec.task.container.secrets.add(secret_name=name, file=secret_env.target(name))


def _look_up_name(kind: str, name: str, names: Mapping[str, str], key_path: KeyPath) -> str:
    if name not in names:
        raise ComposeError(
            f"{kind} {excerpt(name)} is not defined in the top-level {kind}s", key_path
        )
    return names[name]


def _set_credential_spec(
    container: api.ContainerSpec, service: Value, names: Mapping[str, str], key_path: KeyPath
) -> None:
    key_path = (*key_path, "credential_spec")
    settings = {name: text for name, text in service.get("credential_spec", {}).items() if text}
    if len(settings) > 1:
        raise ComposeError(f"only one of {', '.join(settings)} may be given", key_path)
    for name, text in settings.items():
        if name == "config":
            value = _look_up_name("config", text, names, key_path)
            container.configs.add(config_name=value, runtime=api.RuntimeTarget())
        else:
            value = text
        setattr(container.privileges.credential_spec, name, value)


def _set_resources(task: api.TaskSpec, settings: Value) -> None:
    for key, field in (("limits", "limits"), ("reservations", "reservations")):
        if key not in settings:
            continue
        entry, amounts = settings[key], getattr(task.resources, field)
        amounts.nano_cpus = int(Decimal(entry.get("cpus", "0")) * _NANO)
        amounts.memory_bytes = entry.get("memory", 0)
        if "pids" in entry:
            task.container.pidsLimit = entry["pids"]
        for generic in entry.get("generic_resources", ()):
            spec = generic["discrete_resource_spec"]
            amounts.generic.append(resources.discrete(spec["kind"], spec["value"]))


def _set_restart_policy(
    task: api.TaskSpec, service: Value, deploy: Value, key_path: KeyPath
) -> None:
    policy = deploy.get("restart_policy")
    if policy is not None:
        task.restart.condition = _CONDITIONS[policy.get("condition", "any")]
        task.restart.max_attempts = policy.get("max_attempts", 0)
        _set_duration(task.restart, "delay", policy.get("delay"))
        _set_duration(task.restart, "window", policy.get("window"))
    elif "restart" in service:
        name, _, attempts = service["restart"].partition(":")
        if name not in _RESTART or (
            attempts and not re.fullmatch("[0-9]{1,9}", attempts, re.ASCII)
        ):
            known = ", ".join(_RESTART)
            raise ComposeError(
                f"{excerpt(service['restart'])!r} is not one of {known}[:attempts]",
                (*key_path, "restart"),
            )
        task.restart.condition = _RESTART[name]
        task.restart.max_attempts = int(attempts or 0)


def _set_placement(task: api.TaskSpec, settings: Value, key_path: KeyPath) -> None:
    for index, expression in enumerate(settings.get("constraints", ())):
        try:
            constraints.parse([expression])
        except constraints.InvalidConstraintError as error:
            reason = f"{excerpt(expression)!r} is not a valid constraint: {error}"
            raise ComposeError(reason, (*key_path, "constraints", index)) from error
        task.placement.constraints.append(expression)
    for preference in settings.get("preferences", ()):
        task.placement.preferences.add().spread.spread_descriptor = preference["spread"]
    task.placement.max_replicas = settings.get("max_replicas_per_node", 0)
    if not task.placement.ByteSize():
        task.ClearField("placement")


def _set_update_configs(spec: api.ServiceSpec, deploy: Value) -> None:
    for key, config in (("update_config", spec.update), ("rollback_config", spec.rollback)):
        if key not in deploy:
            continue
        settings = deploy[key]
        config.parallelism = settings.get("parallelism", 1)
        config.max_failure_ratio = settings.get("max_failure_ratio", 0)
        config.failure_action = api.UpdateConfig.FailureAction.Value(
            settings.get("failure_action", "pause").upper()
        )
        order = settings.get("order", "stop-first").replace("-", "_").upper()
        config.order = api.UpdateConfig.UpdateOrder.Value(order)
        _set_duration(config, "delay", settings.get("delay", "0s"))
        _set_duration(config, "monitor", settings.get("monitor"))


def _set_endpoint(
    spec: api.ServiceSpec, service: Value, key_path: KeyPath, *, mesh: bool
) -> list[str]:
    deploy = service.get("deploy", {})
    if "endpoint_mode" in deploy:
        spec.endpoint.mode = api.EndpointSpec.ResolutionMode.Value(deploy["endpoint_mode"].upper())
    entries = service.get("ports", ())
    ports = [
        api.PortConfig(
            protocol=api.PortConfig.Protocol.Value(entry.get("protocol", "tcp").upper()),
            target_port=entry["target"],
            published_port=entry.get("published", 0),
            publish_mode=api.PortConfig.PublishMode.Value(entry.get("mode", "ingress").upper()),
        )
        for entry in entries
    ]
    pairs = list(zip(ports, entries, strict=True))
    try:
        addresses = listening.collect_addresses((port, _host_ip(entry)) for port, entry in pairs)
    except ValueError as error:
        raise ComposeError(str(error), (*key_path, "ports")) from error
    implicit = [port for port, entry in pairs if "mode" not in entry]
    warnings = [] if mesh else routing_mesh.fall_back(implicit)
    ports.sort(key=lambda port: (port.target_port, port.published_port, port.protocol))
    if ports:
        spec.endpoint.ports.extend(ports)
        listening.update_label(
            spec, {port: address for port, address in addresses.items() if address}
        )
    return warnings


def _host_ip(port: Value) -> str:
    address: str = port.get("host_ip", "")
    if address in ("", "::"):
        return ""
    if not listening.is_bind_address(address):
        raise ValueError(f"{excerpt(address)!r} is neither an IPv4 address nor an interface")
    return address


def _set_duration(message: Any, field: str, text: str | None) -> None:
    """Set a duration field unless `text` is None."""
    if text is not None:
        getattr(message, field).CopyFrom(times.read_duration(text))
