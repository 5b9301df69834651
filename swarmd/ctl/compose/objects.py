"""Networks, secrets and configs to their specs, and how a stack names things (pure)."""

from collections.abc import Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import images
from swarmd.api.labels import STACK
from swarmd.api.networks import CARRIER, NODES
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.project import LoadContext, Project

IMAGE_LABEL: Final = "com.docker.stack.image"
LOCAL_NETWORKS: Final = frozenset({"host", "bridge", "none"})
"""Networks that stand for the node's own network."""
PREDEFINED: Final = LOCAL_NETWORKS | {"default"}
"""Networks that every Docker engine has from the start."""
Section = Mapping[str, dict[str, Any]]


def full_name(stack: str, name: str, section: Section) -> str:
    """Its name in the cluster: its `name` if it has one, else STACK_name."""
    one = section.get(name, {})
    own: str = one.get("name", name if one.get("external") else "")
    return own or f"{stack}_{name}"


def stack_labels(stack: str, given: Mapping[str, str] | None) -> dict[str, str]:
    """The given labels, and the label that marks the stack's objects."""
    return {**(given or {}), STACK: stack}


def payload_specs(kind: str, stack: str, project: Project, around: LoadContext) -> dict[str, Any]:
    """The secrets or configs to create, by full name; raises ComposeError."""
    section = project.section(f"{kind}s")
    return {
        full_name(stack, name, section): _payload(kind, stack, name, section, around)
        for name, one in section.items()
        if not one.get("external")
    }


def _payload(kind: str, stack: str, name: str, section: Section, around: LoadContext) -> Any:
    one, place = section[name], (f"{kind}s", name)
    spec: Any = api.SecretSpec() if kind == "secret" else api.ConfigSpec()
    spec.annotations.name = full_name(stack, name, section)
    spec.annotations.labels.update(stack_labels(stack, one.get("labels")))
    if "template_driver" in one:
        spec.templating.name = one["template_driver"]
    if "driver" in one:
        if "file" in one:
            raise ComposeError("has a driver and a file: only one of them knows the data", place)
        _driver(spec.driver, one)
    elif "content" in one and "file" in one:
        raise ComposeError("has a content and a file: only one of them is the data", place)
    elif "content" in one:
        spec.data = one["content"].encode()
    elif "file" not in one:
        raise ComposeError("needs a file, or external: true", place)
    else:
        spec.data = around.read_referenced_file(one["file"], (*place, "file"))
    return spec


def _driver(driver: api.Driver, one: Mapping[str, Any]) -> None:
    driver.name = one.get("driver", "")
    driver.options.update(one.get("driver_opts", {}))


def network_specs(stack: str, project: Project, around: LoadContext) -> dict[str, api.NetworkSpec]:
    """The networks to create, by full name: those that services use.

    Without their drivers where no node carries networks: such a cluster refuses those.
    """
    section = project.section("networks")
    found = {}
    for name in used_networks(project, around):
        one = section.get(name, {})
        title = full_name(stack, name, section)
        if not one.get("external") and title not in PREDEFINED:
            found[title] = _network(stack, title, one)
            if around.has_overlay:
                found[title].driver_config.name = one.get("driver") or "overlay"
                found[title].driver_config.options.update(one.get("driver_opts", {}))
    return found


def _network(stack: str, title: str, one: Mapping[str, Any]) -> api.NetworkSpec:
    spec = api.NetworkSpec(
        internal=one.get("internal", False), attachable=one.get("attachable", False)
    )
    spec.annotations.name = title
    spec.annotations.labels.update(stack_labels(stack, one.get("labels")))
    for config in one.get("ipam", {}).get("config", ()):
        spec.ipam.configs.add(
            subnet=config.get("subnet", ""),
            gateway=config.get("gateway", ""),
            range=config.get("ip_range", ""),
        )
    return spec


def external_names(kind: str, stack: str, project: Project, around: LoadContext) -> list[str]:
    """Objects that must exist already: the external ones; of networks, only those in use."""
    section = project.section(f"{kind}s")
    wanted = used_networks(project, around) if kind == "network" else section
    external = [name for name in wanted if section.get(name, {}).get("external")]
    names = [full_name(stack, name, section) for name in external]
    return [name for name in names if kind != "network" or name not in PREDEFINED]


def used_networks(project: Project, around: LoadContext) -> list[str]:
    """Networks that services use; raises ComposeError for one that the file does not define."""
    section = project.section("networks")
    found: dict[str, None] = {}
    for service_name, service in project.section("services").items():
        for name in service_networks(service, section, around):
            if name not in section and name != "default":
                place = ("services", service_name, "networks")
                raise ComposeError(
                    f"there is no network {name} under the top-level networks", place
                )
            found[name] = None
    return list(found)


def service_networks(
    service: Mapping[str, Any], section: Section, around: LoadContext
) -> Mapping[str, Mapping[str, Any]]:
    """The networks of a service, else `default`, each with its settings.

    A service without any is on none where no node carries networks for it, unless the file
    describes `default`.
    """
    if named := service.get("networks"):
        return {name: one or {} for name, one in named.items()}
    return (
        {"default": {}} if joins_overlay_by_default(service, around) or "default" in section else {}
    )


def joins_overlay_by_default(service: Mapping[str, Any], around: LoadContext) -> bool:
    """Whether it is on networks between nodes without being asked."""
    is_process = images.is_host(service.get("image", ""))
    return around.attaches_host_processes if is_process else around.has_overlay


def accepts_host_processes(one: Mapping[str, Any], around: LoadContext) -> bool:
    """Whether host processes can be on that network of the file: nodes of ours carry it."""
    wish = one.get("driver_opts", {}).get(CARRIER, "")
    return wish == "nodes" if wish else around.network_drivers == {NODES}
