"""A service of a project to its spec (pure): the canonical mapping in, a ServiceSpec out.

References to secrets and configs carry names only; the deployment fills in the ids.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from swarmd import api
from swarmd.api import (
    constraints,
    images,
    listening,
    resources,
    routing_mesh,
    security_options,
    times,
)
from swarmd.ctl.compose import service_options
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.mounts import absolute_path, build_mounts
from swarmd.ctl.compose.objects import (
    IMAGE_LABEL,
    LOCAL_NETWORKS,
    accepts_host_processes,
    full_name,
    joins_overlay_by_default,
    service_networks,
    stack_labels,
)
from swarmd.ctl.compose.project import LoadContext, Project

_NANO: Final = 10**9
_READ_BY_ALL: Final = 0o444
_LONGEST_NAME: Final = 63
NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_-]*[A-Za-z0-9])?")
NAME_RULE: Final = "letters and digits, with - and _ only between them"
_Condition: Final = api.RestartPolicy.RestartCondition
_CONDITIONS: Final = {
    "none": _Condition.NONE,
    "on-failure": _Condition.ON_FAILURE,
    "any": _Condition.ANY,
}
_RESTART: Final = {  # of `restart`, Compose's own word for it
    "no": _Condition.NONE,
    "always": _Condition.ANY,
    "unless-stopped": _Condition.ANY,
    "on-failure": _Condition.ON_FAILURE,
}
Value = Mapping[str, Any]


def service_spec(
    stack: str, name: str, service: Value, project: Project, around: LoadContext
) -> tuple[api.ServiceSpec, list[str]]:
    """Return the spec and the warnings about its ports; raise ComposeError."""
    place = ("services", name)
    image = service.get("image", "")
    if not image:
        raise ComposeError("image is missing", (*place, "image") if "image" in service else place)
    if not images.is_image_name(image):
        raise ComposeError(f"{excerpt(image)!r} is not a valid image name", (*place, "image"))
    deploy: Value = service.get("deploy", {})
    spec = api.ServiceSpec()
    spec.annotations.name = _checked_name(f"{stack}_{name}", place)
    spec.annotations.labels.update(stack_labels(stack, deploy.get("labels")))
    spec.annotations.labels[IMAGE_LABEL] = image
    _mode(spec, deploy, (*place, "deploy"))
    container = spec.task.container
    container.labels.update(stack_labels(stack, service.get("labels")))
    _container(container, service)
    container.dir = working_dir(service, around)
    _process(container, service, place)
    container.mounts.extend(build_mounts(stack, service, project.section("volumes"), around, place))
    for kind in ("secret", "config"):
        names = _names(kind, stack, project)
        _references(container, kind, service.get(f"{kind}s", ()), names, (*place, f"{kind}s"))
    _credentials(container, service, _names("config", stack, project), place)
    _resources(spec.task, deploy.get("resources", {}))
    _restart(spec.task, service, deploy, place)
    _placement(spec.task, deploy.get("placement", {}), (*place, "deploy", "placement"))
    _updates(spec, deploy)
    service_options.apply(spec, service, place)
    warnings = _endpoint(spec, service, place, mesh=joins_overlay_by_default(service, around))
    spec.task.networks.extend(_networks(stack, name, service, project, around))
    if "logging" in service:
        spec.task.log_driver.name = service["logging"].get("driver", "")
        spec.task.log_driver.options.update(service["logging"].get("options", {}))
    return spec, warnings


def _networks(
    stack: str, name: str, service: Value, project: Project, around: LoadContext
) -> Iterator[api.NetworkAttachmentConfig]:
    """The service's networks by full name, each with its name in the file and its aliases there.

    A host process has its host's network anyway, and cannot be attached to those of Docker Engines.
    """
    section = project.section("networks")
    is_process = images.is_host(service["image"])
    for own, given in service_networks(service, section, around).items():
        title = full_name(stack, own, section)
        if is_process and (
            title in LOCAL_NETWORKS or not accepts_host_processes(section.get(own, {}), around)
        ):
            continue
        if title in LOCAL_NETWORKS:
            yield api.NetworkAttachmentConfig(target=title)
        elif around.has_overlay:
            yield api.NetworkAttachmentConfig(
                target=title,
                aliases=dict.fromkeys([*given.get("aliases", ()), name]),
                driver_attachment_opts=given.get("driver_opts", {}),
            )


def _checked_name(name: str, place: KeyPath) -> str:
    if len(name) > _LONGEST_NAME:
        raise ComposeError(f"the name {excerpt(name)} has over {_LONGEST_NAME} characters", place)
    if not NAME.fullmatch(name):
        raise ComposeError(f"invalid name {excerpt(name)}: {NAME_RULE}", place)
    return name


def _mode(spec: api.ServiceSpec, deploy: Value, place: KeyPath) -> None:
    mode, replicas = deploy.get("mode", "replicated"), deploy.get("replicas")
    if mode.startswith("global"):
        if replicas is not None:
            raise ComposeError(f"replicas do not go with mode {mode}", place)
        getattr(spec, mode.replace("-", "_")).SetInParent()
    elif mode == "replicated":
        spec.replicated.replicas = 1 if replicas is None else replicas
    else:
        spec.replicated_job.max_concurrent = 1 if replicas is None else replicas
        spec.replicated_job.total_completions = 1 if replicas is None else replicas


def _container(container: api.ContainerSpec, service: Value) -> None:
    """The fields with a single value."""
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
    _set(container, "stop_grace_period", service.get("stop_grace_period"))


def working_dir(service: Value, around: LoadContext) -> str:
    """Relative to the files' directory for a host process; a container's is its own."""
    given: str = service.get("working_dir", "")
    if not given or given.startswith(("/", "{{")) or not images.is_host(service["image"]):
        return given
    return absolute_path(given, around)


def _process(container: api.ContainerSpec, service: Value, place: KeyPath) -> None:
    """The fields with several values, sorted where the order means nothing."""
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
                f"{excerpt(text)}: {error}", (*place, "security_opt", index)
            ) from error
    for name, ulimit in sorted(service.get("ulimits", {}).items()):
        container.ulimits.add(name=name, soft=ulimit["soft"], hard=ulimit["hard"])
    if "healthcheck" in service:
        _health(container.healthcheck, service["healthcheck"], (*place, "healthcheck"))


def _health(check: api.HealthConfig, given: Value, place: KeyPath) -> None:
    check.SetInParent()
    if given.get("disable"):
        if given.get("test"):
            raise ComposeError("test and disable do not go together", place)
        check.test.append("NONE")
        return
    check.test.extend(given.get("test", ()))
    check.retries = given.get("retries", 0)
    for field in ("interval", "timeout", "start_period", "start_interval"):
        _set(check, field, given.get(field))


def _names(kind: str, stack: str, project: Project) -> dict[str, str]:
    """The cluster's name for each secret or config of the file."""
    section = project.section(f"{kind}s")
    return {name: full_name(stack, name, section) for name in section}


def _references(
    container: api.ContainerSpec,
    kind: str,
    given: Sequence[Value],
    names: Mapping[str, str],
    place: KeyPath,
) -> None:
    # A host process's own user owns its files; Docker Engines fail where nobody is named.
    owner, found = "" if images.is_host(container.image) else "0", []
    for index, one in enumerate(given):
        file = api.FileTarget(
            name=one.get("target") or one["source"],
            uid=one.get("uid") or owner,
            gid=one.get("gid") or owner,
            mode=one.get("mode", _READ_BY_ALL),
        )
        found.append((_named(kind, one["source"], names, (*place, index)), file))
    references = getattr(container, f"{kind}s")
    for name, file in sorted(found, key=lambda pair: pair[0]):
        references.add(**{f"{kind}_name": name}, file=file)


def _named(kind: str, name: str, names: Mapping[str, str], place: KeyPath) -> str:
    if name not in names:
        raise ComposeError(f"there is no {kind} {excerpt(name)} under the top-level {kind}s", place)
    return names[name]


def _credentials(
    container: api.ContainerSpec, service: Value, names: Mapping[str, str], place: KeyPath
) -> None:
    place = (*place, "credential_spec")
    given = {name: text for name, text in service.get("credential_spec", {}).items() if text}
    if len(given) > 1:
        raise ComposeError(f"only one of {', '.join(given)} may be given", place)
    for name, text in given.items():
        if name == "config":
            title = _named("config", text, names, place)
            container.configs.add(config_name=title, runtime=api.RuntimeTarget())
        else:
            title = text
        setattr(container.privileges.credential_spec, name, title)


def _resources(task: api.TaskSpec, given: Value) -> None:
    for key, field in (("limits", "limits"), ("reservations", "reservations")):
        if key not in given:
            continue
        one, amounts = given[key], getattr(task.resources, field)
        amounts.nano_cpus = int(Decimal(one.get("cpus", "0")) * _NANO)
        amounts.memory_bytes = one.get("memory", 0)
        if "pids" in one:
            task.container.pidsLimit = one["pids"]
        for generic in one.get("generic_resources", ()):
            spec = generic["discrete_resource_spec"]
            amounts.generic.append(resources.discrete(spec["kind"], spec["value"]))


def _restart(task: api.TaskSpec, service: Value, deploy: Value, place: KeyPath) -> None:
    policy = deploy.get("restart_policy")
    if policy is not None:
        task.restart.condition = _CONDITIONS[policy.get("condition", "any")]
        task.restart.max_attempts = policy.get("max_attempts", 0)
        _set(task.restart, "delay", policy.get("delay"))
        _set(task.restart, "window", policy.get("window"))
    elif "restart" in service:
        name, _, most = service["restart"].partition(":")
        if name not in _RESTART or (most and not re.fullmatch("[0-9]{1,9}", most, re.ASCII)):
            known = ", ".join(_RESTART)
            raise ComposeError(
                f"{excerpt(service['restart'])!r} is not one of {known}[:attempts]",
                (*place, "restart"),
            )
        task.restart.condition = _RESTART[name]
        task.restart.max_attempts = int(most or 0)


def _placement(task: api.TaskSpec, given: Value, place: KeyPath) -> None:
    for index, expression in enumerate(given.get("constraints", ())):
        try:
            constraints.parse([expression])
        except constraints.InvalidConstraintError as error:
            reason = f"{excerpt(expression)!r} is not a valid constraint: {error}"
            raise ComposeError(reason, (*place, "constraints", index)) from error
        task.placement.constraints.append(expression)
    for preference in given.get("preferences", ()):
        task.placement.preferences.add().spread.spread_descriptor = preference["spread"]
    task.placement.max_replicas = given.get("max_replicas_per_node", 0)
    if not task.placement.ByteSize():
        task.ClearField("placement")


def _updates(spec: api.ServiceSpec, deploy: Value) -> None:
    for key, config in (("update_config", spec.update), ("rollback_config", spec.rollback)):
        if key not in deploy:
            continue
        given = deploy[key]
        config.parallelism = given.get("parallelism", 1)
        config.max_failure_ratio = given.get("max_failure_ratio", 0)
        config.failure_action = api.UpdateConfig.FailureAction.Value(
            given.get("failure_action", "pause").upper()
        )
        order = given.get("order", "stop-first").replace("-", "_").upper()
        config.order = api.UpdateConfig.UpdateOrder.Value(order)
        _set(config, "delay", given.get("delay", "0s"))
        _set(config, "monitor", given.get("monitor"))


def _endpoint(spec: api.ServiceSpec, service: Value, place: KeyPath, *, mesh: bool) -> list[str]:
    deploy = service.get("deploy", {})
    if "endpoint_mode" in deploy:
        spec.endpoint.mode = api.EndpointSpec.ResolutionMode.Value(deploy["endpoint_mode"].upper())
    given = service.get("ports", ())
    ports = [
        api.PortConfig(
            protocol=api.PortConfig.Protocol.Value(one.get("protocol", "tcp").upper()),
            target_port=one["target"],
            published_port=one.get("published", 0),
            publish_mode=api.PortConfig.PublishMode.Value(one.get("mode", "ingress").upper()),
        )
        for one in given
    ]
    pairs = list(zip(ports, given, strict=True))
    try:
        addresses = listening.collect_addresses((port, _host_ip(entry)) for port, entry in pairs)
    except ValueError as error:
        raise ComposeError(str(error), (*place, "ports")) from error
    implicit = [port for port, entry in pairs if "mode" not in entry]
    warnings = [] if mesh else routing_mesh.fall_back(implicit)
    ports.sort(key=lambda one: (one.target_port, one.published_port, one.protocol))
    if ports:
        spec.endpoint.ports.extend(ports)
        listening.set_on(spec, {port: address for port, address in addresses.items() if address})
    return warnings


def _host_ip(port: Value) -> str:
    address: str = port.get("host_ip", "")
    if address in ("", "::"):
        return ""
    if not listening.is_bind_address(address):
        raise ValueError(f"{excerpt(address)!r} is neither an IPv4 address nor an interface")
    return address


def _set(message: Any, field: str, text: str | None) -> None:
    """The duration in this field, if it is set."""
    if text is not None:
        getattr(message, field).CopyFrom(times.read_duration(text))
