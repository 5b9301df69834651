"""Convert Docker Engine information to a node description."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from swarmd import api

ENGINE: Final = ("Engine", "docker")
"""The plugin entry that shows the scheduler that this node can run containers."""
_PLUGIN_TYPES: Final = ("Volume", "Authorization", "Log")
_CAPABILITIES: Final = {"volumedriver": "Volume", "networkdriver": "Network", "logdriver": "Log"}
NETWORK_DRIVERS: Final = frozenset({"bridge", "host", "null"})
"""The supported drivers. Advertising others would attract tasks that are then rejected."""


def from_info(
    info: Mapping[str, Any], managed: Iterable[Mapping[str, Any]] = ()
) -> api.NodeDescription:
    """Describe an engine from its /info response and its list of managed plugins."""
    description = api.NodeDescription()
    description.engine.engine_version = info.get("ServerVersion", "")
    for label in info.get("Labels") or ():
        key, equals, value = label.partition("=")
        if equals:
            description.engine.labels[key] = value
    for kind, name in sorted({ENGINE, *_builtin_plugins(info), *_managed_plugins(managed)}):
        description.engine.plugins.add(type=kind, name=name)
    description.resources.generic.extend(_generic_resources(info.get("GenericResources") or ()))
    return description


def describe(description: api.NodeDescription, addition: api.NodeDescription) -> None:
    """Add the engine's description; the node's own options take precedence."""
    description.engine.MergeFrom(addition.engine)
    add_volumes(description, addition)
    known = {_kind(resource) for resource in description.resources.generic}
    description.resources.generic.extend(
        resource for resource in addition.resources.generic if _kind(resource) not in known
    )


def add_volumes(description: api.NodeDescription, source: api.NodeDescription) -> None:
    description.volumes.extend(source.volumes)
    if source.HasField("all_volumes"):
        description.all_volumes.MergeFrom(source.all_volumes)


def _builtin_plugins(info: Mapping[str, Any]) -> Iterable[tuple[str, str]]:
    plugins = info.get("Plugins") or {}
    for kind in _PLUGIN_TYPES:
        for name in plugins.get(kind) or ():
            yield kind, name
    for name in plugins.get("Network") or ():
        if name in NETWORK_DRIVERS:
            yield "Network", name


def _managed_plugins(plugins: Iterable[Mapping[str, Any]]) -> Iterable[tuple[str, str]]:
    for plugin in plugins:
        for kind in plugin["Config"]["Interface"].get("Types") or ():
            prefix, _, rest = str(kind).partition(".")  # docker.volumedriver/1.0
            capability = rest.partition("/")[0]
            if plugin.get("Enabled") and prefix == "docker" and capability != "networkdriver":
                yield _CAPABILITIES.get(capability, capability), plugin["Name"]


def _generic_resources(resources: Iterable[Mapping[str, Any]]) -> Iterable[api.GenericResource]:
    for resource in resources:
        if named := resource.get("NamedResourceSpec"):
            spec = api.NamedGenericResource(kind=named["Kind"], value=named["Value"])
            yield api.GenericResource(named_resource_spec=spec)
        else:
            discrete = resource["DiscreteResourceSpec"]
            number = api.DiscreteGenericResource(kind=discrete["Kind"], value=discrete["Value"])
            yield api.GenericResource(discrete_resource_spec=number)


def _kind(resource: api.GenericResource) -> str:
    return resource.named_resource_spec.kind or resource.discrete_resource_spec.kind
