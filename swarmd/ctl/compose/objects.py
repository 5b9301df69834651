"""Build the specs of a stack's networks, secrets and configs."""

import re
from collections.abc import Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import images
from swarmd.api.networks import CARRIER, NODES
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.project import LoadContext, Project
from swarmd.ctl.compose.variables import look_up
from swarmd.rules.labels import STACK
from swarmd.rules.releases.payloads import size_error
from swarmd.rules.runtime.env_files import DOTENV_NAME

LOCAL_NETWORKS: Final = frozenset({"host", "bridge", "none"})
"""Networks that are local to each node."""
PREDEFINED: Final = LOCAL_NETWORKS | {"default"}
"""Network names that Docker Engine reserves."""
_SOURCES: Final = {
    "driver": "a driver",
    "content": "content",
    "file": "a file",
    "environment": "an environment variable",
}
Section = Mapping[str, dict[str, Any]]


def full_name(stack: str, name: str, section: Section) -> str:
    """Return an object's name in the cluster: its explicit or external name, or STACK_NAME."""
    definition = section.get(name, {})
    explicit_name: str = definition.get("name", name if definition.get("external") else "")
    return explicit_name or f"{stack}_{name}"


def stack_labels(stack: str, labels: Mapping[str, str] | None) -> dict[str, str]:
    """Return the labels with the stack's namespace label added."""
    return {**(labels or {}), STACK: stack}


def payload_specs(kind: str, stack: str, project: Project, context: LoadContext) -> dict[str, Any]:
    """Build the non-external secret or config specs by full name, or raise ComposeError."""
    section = project.section(f"{kind}s")
    return {
        full_name(stack, name, section): _build_payload(kind, stack, name, section, context)
        for name, definition in section.items()
        if not definition.get("external")
    }


def _build_payload(kind: str, stack: str, name: str, section: Section, context: LoadContext) -> Any:
    definition, key_path = section[name], (f"{kind}s", name)
    spec: Any = api.SecretSpec() if kind == "secret" else api.ConfigSpec()
    spec.annotations.name = full_name(stack, name, section)
    spec.annotations.labels.update(stack_labels(stack, definition.get("labels")))
    if "template_driver" in definition:
        spec.templating.name = definition["template_driver"]
    sources = [noun for key, noun in _SOURCES.items() if key in definition]
    if len(sources) > 1:
        raise ComposeError(f"cannot have both {sources[0]} and {sources[1]}", key_path)
    if not sources:
        raise ComposeError("needs a file, an environment variable, or external: true", key_path)
    if "driver" in definition:
        _set_driver(spec.driver, definition)
    else:
        spec.data = _read_data(kind, definition, context, key_path)
    return spec


def _read_data(
    kind: str, definition: Mapping[str, Any], context: LoadContext, key_path: KeyPath
) -> bytes:
    data: bytes
    if "content" in definition:
        data, source = definition["content"].encode(), "the content"
    elif "environment" in definition:
        data = _read_variable(definition["environment"], context, (*key_path, "environment"))
        source = f"the variable {definition['environment']}"
    else:
        data = context.read_referenced_file(definition["file"], (*key_path, "file"))
        source = excerpt(str(context.path(definition["file"])))
    if not data:  # The manager would take this for an update that keeps the old data.
        raise ComposeError(
            f"{source} is empty: restore it, write a blank line to it, or remove the {kind}",
            key_path,
        )
    if problem := size_error(kind, len(data)):
        raise ComposeError(f"{source} is too large: {problem}", key_path)
    return data


def _read_variable(name: str, context: LoadContext, key_path: KeyPath) -> bytes:
    if not re.fullmatch(DOTENV_NAME, name):  # With `${NAME}`, this is the value.
        raise ComposeError("must be the name of a variable, without $", key_path)
    if not (value := look_up(context.environment, name, key_path)):
        state = "is not set" if value is None else "is empty"
        raise ComposeError(f"the variable {name} {state}: export it, or use --env-file", key_path)
    return value.encode(errors="surrogateescape")


def _set_driver(driver: api.Driver, definition: Mapping[str, Any]) -> None:
    driver.name = definition.get("driver", "")
    driver.options.update(definition.get("driver_opts", {}))


def network_specs(stack: str, project: Project, context: LoadContext) -> dict[str, api.NetworkSpec]:
    """Build the specs of the networks that services use, by full name.

    Drivers are omitted if no node supports overlay networks, because the manager would reject them.
    """
    section = project.section("networks")
    specs = {}
    for name in used_networks(project, context):
        definition = section.get(name, {})
        network_name = full_name(stack, name, section)
        if not definition.get("external") and network_name not in PREDEFINED:
            specs[network_name] = _build_network(stack, network_name, definition)
            if context.has_overlay:
                specs[network_name].driver_config.name = definition.get("driver") or "overlay"
                specs[network_name].driver_config.options.update(definition.get("driver_opts", {}))
    return specs


def _build_network(stack: str, network_name: str, definition: Mapping[str, Any]) -> api.NetworkSpec:
    spec = api.NetworkSpec(
        internal=definition.get("internal", False), attachable=definition.get("attachable", False)
    )
    spec.annotations.name = network_name
    spec.annotations.labels.update(stack_labels(stack, definition.get("labels")))
    for config in definition.get("ipam", {}).get("config", ()):
        spec.ipam.configs.add(
            subnet=config.get("subnet", ""),
            gateway=config.get("gateway", ""),
            range=config.get("ip_range", ""),
        )
    return spec


def external_names(kind: str, stack: str, project: Project, context: LoadContext) -> list[str]:
    """Return the names of external objects that must exist. Unused networks are not required."""
    section = project.section(f"{kind}s")
    candidates = used_networks(project, context) if kind == "network" else section
    external = [name for name in candidates if section.get(name, {}).get("external")]
    names = [full_name(stack, name, section) for name in external]
    return [name for name in names if kind != "network" or name not in PREDEFINED]


def used_networks(project: Project, context: LoadContext) -> list[str]:
    """Return the networks that services use. Raise ComposeError if one is undefined."""
    section = project.section("networks")
    names: dict[str, None] = {}
    for service_name, service in project.section("services").items():
        for name in service_networks(service_name, service, section, context):
            if name not in section and name != "default":
                key_path = ("services", service_name, "networks")
                raise ComposeError(
                    f"network {name} is not defined in the top-level networks", key_path
                )
            names[name] = None
    return list(names)


def service_networks(
    service_name: str, service: Mapping[str, Any], section: Section, context: LoadContext
) -> Mapping[str, Mapping[str, Any]]:
    """Return a service's networks with their attachment settings.

    A service that lists none uses `default`, provided that the cluster supports overlay networking
    for it, it is already attached to a network, or the file defines that network. A host process
    opts out with `network_mode: host`.
    """
    if attachments := service.get("networks"):
        return {name: settings or {} for name, settings in attachments.items()}
    if uses_host_mode(service):
        return {}
    was_attached = context.deployed.get(service_name, api.ServiceSpec()).task.networks
    is_attached = joins_overlay_by_default(service, context) or (
        was_attached and NODES in context.network_drivers
    )
    return {"default": {}} if is_attached or "default" in section else {}


def uses_host_mode(service: Mapping[str, Any]) -> bool:
    """Return whether the service is a host process with `network_mode: host`."""
    return service.get("network_mode") == "host" and images.is_host(service.get("image", ""))


def joins_overlay_by_default(service: Mapping[str, Any], context: LoadContext) -> bool:
    """Return whether the service is attached to an overlay network even if it lists none."""
    is_process = images.is_host(service.get("image", ""))
    return context.attaches_host_processes if is_process else context.has_overlay


def accepts_host_processes(name: str, definition: Mapping[str, Any], context: LoadContext) -> bool:
    """Return whether host processes can join the network, which requires swarmd's own driver."""
    if name in context.existing_drivers:
        return context.existing_drivers[name] == NODES and NODES in context.network_drivers
    requested = definition.get("driver_opts", {}).get(CARRIER, "")
    return requested == "nodes" if requested else context.network_drivers == {NODES}
