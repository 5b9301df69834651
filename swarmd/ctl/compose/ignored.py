"""Warnings about supported Compose keys that have no effect in a particular configuration.

Keys that never have an effect are listed in schema.py. Settings that reach the service spec are
checked by `swarmd.rules.settings.service_warnings`.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import images
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.objects import (
    LOCAL_NETWORKS,
    PREDEFINED,
    accepts_host_processes,
    full_name,
    used_networks,
    uses_host_mode,
)
from swarmd.ctl.compose.project import LoadContext, Project
from swarmd.rules.runtime import security_options

_Value = Mapping[str, Any]
_Reasons = Iterator[tuple[KeyPath, str]]
_IDENTITY_KEYS: Final = ("name", "external")


def find_warnings(stack: str, project: Project, context: LoadContext) -> Iterator[ComposeError]:
    """Yield a warning, with its position, for each key that is ignored."""
    reasons = [
        *_networks(stack, project, context),
        *_volumes(project),
        *_secrets(project),
        *_external(project),
    ]
    for name, service in project.section("services").items():
        attachments = _attachments(stack, service, project.section("networks"), context)
        for key_path, reason in (*_overridden(service), *_unsupported(service), *attachments):
            reasons.append((("services", name, *key_path), reason))
        for other, dependency in service.get("depends_on", {}).items():
            if other in project.section("services") and not dependency.get("required", True):
                key_path = ("services", name, "depends_on", other, "required")
                reasons.append((key_path, "tasks wait for every dependency that is in the stack"))
    for key_path, reason in reasons:
        yield ComposeError(f"ignored: {reason}", key_path)


def _overridden(service: _Value) -> _Reasons:
    if "restart" in service and "restart_policy" in service.get("deploy", {}):
        yield ("restart",), "deploy.restart_policy overrides it"
    if uses_host_mode(service) and service.get("networks"):
        yield ("network_mode",), "networks overrides it"
    health = service.get("healthcheck", {})
    if health.get("disable"):
        for key in sorted(health.keys() - {"disable"}):
            yield ("healthcheck", key), "the health check is disabled"


def _unsupported(service: _Value) -> _Reasons:
    if not images.is_host(service["image"]) and not service.get("entrypoint"):
        for key in ("entrypoint", "command"):
            if service.get(key) == []:
                yield (key,), f"an empty value does not clear the image's {key}"
    if "network_mode" in service and not uses_host_mode(service):
        yield ("network_mode",), "only `host` is supported, and only for a host process"
    for index, text in enumerate(service.get("security_opt", ())):
        try:
            security_options.apply(api.ContainerSpec(), text)
        except security_options.UnsupportedError as error:
            yield ("security_opt", index), f"{error}, not {excerpt(text)}"
    if any(port.get("host_ip") == "::" for port in service.get("ports", ())):
        yield ("ports", "host_ip"), '"::" is an IPv6 address; the port opens on all IPv4 addresses'


def _attachments(stack: str, service: _Value, section: _Value, context: LoadContext) -> _Reasons:
    is_process = images.is_host(service["image"])
    for name, settings in service.get("networks", {}).items():
        network = full_name(stack, name, section)
        if network in LOCAL_NETWORKS:
            if is_process and network == "bridge":
                yield ("networks", name), "a host process always has the host's network"
            for key in settings:
                yield ("networks", name, key), f"the {network} network does not support it"
        elif (
            is_process
            and context.has_overlay
            and not accepts_host_processes(network, section.get(name, {}), context)
        ):
            yield ("networks", name), "a host process cannot join a Docker Engine network"


def _networks(stack: str, project: Project, context: LoadContext) -> _Reasons:
    section, used = project.section("networks"), used_networks(project, context)
    for name, network in section.items():
        if network.get("external"):
            continue
        if name not in used:
            yield ("networks", name), "no service uses this network"
        elif full_name(stack, name, section) in PREDEFINED:
            yield from _settings(("networks", name), network, "the network is predefined")
        elif network.get("ipam", {}).get("driver", "default") != "default":
            yield ("networks", name, "ipam", "driver"), "only the default driver is supported"


def _volumes(project: Project) -> _Reasons:
    types = {
        mount.get("source"): mount["type"]
        for service in project.section("services").values()
        for mount in service.get("volumes", ())
    }
    for name, volume in project.section("volumes").items():
        if volume.get("external"):
            continue
        if name not in types:
            yield ("volumes", name), "no service uses this volume"
        elif types[name] == "cluster":
            reason = "create cluster volumes with `swarmctl volume create`"
            yield from _settings(("volumes", name), volume, reason)


def _secrets(project: Project) -> _Reasons:
    for name, secret in project.section("secrets").items():
        if "driver_opts" in secret and not (secret.get("driver") or secret.get("external")):
            yield ("secrets", name, "driver_opts"), "the secret has no driver"


def _external(project: Project) -> _Reasons:
    for kind in ("network", "volume", "secret", "config"):
        for name, definition in project.section(f"{kind}s").items():
            if definition.get("external"):
                yield from _settings((f"{kind}s", name), definition, f"the {kind} is external")


def _settings(key_path: KeyPath, definition: _Value, reason: str) -> _Reasons:
    return (((*key_path, key), reason) for key in definition if key not in _IDENTITY_KEYS)
