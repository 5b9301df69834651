"""Prepare a deployment: create the stack's networks, secrets and configs, and resolve its specs.

Objects are identified by their full name and the stack label, and unchanged objects are left alone.
Nothing here affects a service, so an interrupted preparation does no harm.
"""

import asyncio
import contextlib
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from swarmd import api
from swarmd.api import networks, services
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.revisions_pb2 import GetSecretMatchRequest
from swarmd.ctl.client import secret_versions
from swarmd.ctl.client.artifacts import pin_artifacts
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.image_digests import keep_digest, pin_images
from swarmd.ctl.client.objects import ConflictError, Reporter, call_for_kind, wrap_rpc_error
from swarmd.ctl.client.resolve import display_name, list_all, list_named, list_stack_objects
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.output.table import printable
from swarmd.ctl.stacks import local_engine, local_images
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.rules import grants
from swarmd.rules.labels import (
    FILES_NODE,
    IMAGE_ID,
    IMAGE_TAG,
    REPLACED_IMAGES,
    STACK_IMAGE,
    VERSION_OF,
)
from swarmd.rules.lifecycle import dependencies, manual_changes
from swarmd.rules.networking import domains
from swarmd.rules.releases import artifacts, canaries
from swarmd.rules.releases.equivalence import keep_stored_form
from swarmd.rules.releases.payload_versions import base_name, next_version
from swarmd.rules.runtime import confinement, replica_data, secret_env
from swarmd.rules.settings import service_warnings, spec_defaults

PAYLOAD_KINDS: Final = ("secret", "config")


_MAX_CONFLICTS: Final = 2


class DeploySettings(NamedTuple):
    """The flags that affect what is deployed."""

    prune: bool
    credentials: Mapping[str, str]
    """Encoded registry credentials, by image. Other images keep their current credentials."""
    resolve_image: str
    """When to pin image tags to digests: always, changed or never."""
    grants: Sequence[Grant] = ()
    """The grants of a deployer, whose defaults the manager adds to each spec."""
    empty_data: bool = False
    refuses_obsolete: bool = False
    """Whether to fail, unlike Docker, if a service would keep running without a definition."""


async def prepare(
    control: Control, stack: Stack, settings: DeploySettings, report: Reporter
) -> dict[str, api.ServiceSpec]:
    """Return the specs to deploy. A failure raises SwarmError with the affected object's name."""
    await check_external(control, stack)
    for _ in range(_MAX_CONFLICTS):
        with contextlib.suppress(ConflictError):
            own = await _create_objects(control, stack, report)
            break
    else:
        own = await _create_objects(control, stack, report)
    objects = await fetch_references(control, stack)
    for kind in PAYLOAD_KINDS:  # another client may have added a later version since
        objects[kind].update(own[kind])
    existing = await list_stack_objects(control, "service", stack.name)
    return await resolve_specs(control, stack, objects, existing, settings, upload=True)


async def _create_objects(
    control: Control, stack: Stack, report: Reporter
) -> dict[str, dict[str, Any]]:
    await _create_networks(control, stack, report)
    return {kind: await _deploy_payloads(control, kind, stack, report) for kind in PAYLOAD_KINDS}


def obsolete_services(stack: Stack, existing: Mapping[str, api.Service]) -> list[api.Service]:
    """Return the deployed services that are no longer in the Compose files."""
    return [existing[name] for name in sorted(existing.keys() - {*stack.services, *stack.inactive})]


async def check_external(control: Control, stack: Stack) -> None:
    """Raise InvalidArgumentError if an external object does not exist."""
    problems = []
    for kind, names in stack.external.items():
        fetch = secret_versions.latest_versions if kind in PAYLOAD_KINDS else list_named
        if missing := set(names) - set(await fetch(control, kind, names)):
            if kind == "network":
                await _refuse_local_networks(missing)
            problems.append(f"external {kind} not found: {', '.join(sorted(missing))}")
    if problems:
        raise InvalidArgumentError(f"{'; '.join(problems)}; create it first")


async def _refuse_local_networks(names: set[str]) -> None:
    local = await asyncio.to_thread(
        local_engine.query, lambda client: {item["Name"] for item in client.networks()}
    )
    for name in sorted(names & local):
        raise InvalidArgumentError(
            f"external network {name} belongs to this host's Docker Engine, and a stack cannot use"
            " such a network: publish a port instead, or create a network with another name with"
            " `swarmctl network create`"
        )


async def _create_networks(control: Control, stack: Stack, report: Reporter) -> None:
    existing = await list_stack_objects(control, "network", stack.name)
    for name, spec in stack.networks.items():
        if name not in existing:
            report(f"Creating network {name}")
            with wrap_rpc_error("create", "network", name):
                await control.api.CreateNetwork(api.CreateNetworkRequest(spec=spec))


def network_warnings(stack: Stack, deployed: Mapping[str, api.Network]) -> Iterator[str]:
    """Yield a warning for each network setting in the files that the deployed networks lack."""
    for name in sorted(stack.networks.keys() & deployed.keys()):
        spec = stack.networks[name]
        # A Docker manager writes the gateway that it chose into the spec.
        gateways = any(config.gateway for config in spec.ipam.configs)
        old, new = (_network_settings(s, gateways=gateways) for s in (deployed[name].spec, spec))
        if changed := ", ".join(key for key in new if new[key] != old[key]):
            yield (
                f"network {name}: changes to {changed} are ignored because a network cannot be"
                " updated; rename the network, or remove the stack and deploy it again"
            )
        for warning in service_warnings.of_network(deployed[name]):
            yield f"network {name}: {warning}"


def _network_settings(spec: api.NetworkSpec, *, gateways: bool) -> dict[str, object]:
    return {
        "attachable": spec.attachable,
        "driver": spec.driver_config.name or networks.OVERLAY,
        "driver_opts": dict(spec.driver_config.options),
        "internal": spec.internal,
        "ipam": [
            (config.subnet, gateways and config.gateway, config.range)
            for config in spec.ipam.configs
        ],
        "labels": dict(spec.annotations.labels),
    }


async def _deploy_payloads(
    control: Control, kind: str, stack: Stack, report: Reporter
) -> dict[str, Any]:
    """Create or update the stack's secrets or configs, and return the versions with its data."""
    specs: Mapping[str, Any] = getattr(stack, f"{kind}s")
    versions = await secret_versions.latest_versions(control, kind, specs)
    for name, spec in specs.items():
        if name not in versions:
            report(f"Creating {kind} {name}")
            with wrap_rpc_error("create", kind, name):
                versions[name] = getattr(
                    await call_for_kind(control, "Create", kind, spec=spec), kind
                )
        else:
            versions[name] = await _update_payload(control, kind, versions[name], spec, report)
    return versions


async def _update_payload(
    control: Control, kind: str, current: Any, spec: Any, report: Reporter
) -> Any:
    """Update the labels in place, or create a new version if the data has changed."""
    if await _is_current(control, current, spec, warns=True):
        await _relabel(control, kind, current, spec)
        return current
    with wrap_rpc_error("create", kind, spec.annotations.name):
        created = await secret_versions.create_next(control, kind, spec, current)
    report(f"Creating {kind} {created.spec.annotations.name}: its data has changed")
    return created


async def _relabel(control: Control, kind: str, current: Any, spec: Any) -> None:
    """Give a version the file's labels."""
    desired = type(spec)(annotations=spec.annotations)
    desired.annotations.name = current.spec.annotations.name
    if VERSION_OF in current.spec.annotations.labels:
        desired.annotations.labels[VERSION_OF] = base_name(current)
    if desired.annotations != current.spec.annotations:
        with wrap_rpc_error("update", kind, desired.annotations.name):
            fields = {f"{kind}_id": current.id, f"{kind}_version": current.meta.version}
            await call_for_kind(control, "Update", kind, spec=desired, **fields)


async def plan_payloads(
    control: Control, kind: str, stack: Stack, *, warns: bool = True
) -> dict[str, Any]:
    """Return the specs of the secrets or configs that a deployment would create, by base name."""
    specs: Mapping[str, Any] = getattr(stack, f"{kind}s")
    latest = await secret_versions.latest_versions(control, kind, specs)
    planned = {}
    for name, spec in specs.items():
        if name not in latest:
            planned[name] = spec
        elif not await _is_current(control, latest[name], spec, warns=warns):
            taken = map(display_name, await list_all(control, kind))
            planned[name] = next_version(spec, latest[name], taken)
    return planned


async def _is_current(
    control: Control, current: api.Secret | api.Config, spec: Any, *, warns: bool
) -> bool:
    """Return whether a deployment keeps this version. Warn if the file has an earlier value."""
    has_same_drivers = _has_same_drivers(current.spec, spec)
    if isinstance(current, api.Config):
        return has_same_drivers and bool(current.spec.data == spec.data)
    request = GetSecretMatchRequest(secret_id=current.id, sha256=hashlib.sha256(spec.data).digest())
    match = await control.releases.GetSecretMatch(request)
    if match.matches or VERSION_OF not in current.spec.annotations.labels:
        return has_same_drivers and bool(match.matches)
    name, effect = base_name(current), "the stack returns to that value"
    if match.retired:
        effect = (
            f"the stack keeps {current.spec.annotations.name}: update the file, or return to its"
            f" value with `swarmctl secret update {name} FILE`"
        )
    if match.superseded and warns:
        warn(printable(f"the file of secret {name} has a superseded value, so {effect}"))
    return bool(match.retired)


def _has_same_drivers(old: Any, new: Any) -> bool:
    """Compare the fields that cannot change, apart from the data. A config has no `driver`."""
    return all(
        getattr(old, name, None) == getattr(new, name, None) for name in ("templating", "driver")
    )


async def fetch_references(control: Control, stack: Stack) -> dict[str, dict[str, Any]]:
    """Fetch the secrets, configs and networks that the services use, by kind and name."""
    objects = {
        kind: await secret_versions.latest_versions(control, kind, referenced_names(stack, kind))
        for kind in PAYLOAD_KINDS
    }
    network_names = {
        attachment.target for spec in stack.services.values() for attachment in spec.task.networks
    }
    return objects | {"network": await list_named(control, "network", network_names)}


async def resolve_specs(
    control: Control,
    stack: Stack,
    objects: Mapping[str, Mapping[str, Any]],
    existing: Mapping[str, api.Service],
    settings: DeploySettings,
    *,
    upload: bool,
) -> dict[str, api.ServiceSpec]:
    """Return the specs to send, by name, with dependencies first."""
    desired = await resolve_references(stack, objects, existing, settings)
    current_specs = {name: service.spec for name, service in existing.items()}
    changes = [(spec, current_specs.get(name)) for name, spec in desired.items()]
    find_unchanged = partial(_find_unchanged, stack, existing, settings.grants)
    await pin_artifacts(control, changes, stack.private_files, find_unchanged, upload=upload)
    changed, builds = set[str](), dict[str, local_images.Build]()
    if settings.resolve_image != "changed":
        builds = await asyncio.to_thread(local_images.find_builds, desired, existing)
        if unseen := local_images.describe_unseen(desired, builds):
            warn(unseen)
    awaited = dependencies.awaited(api.Service(spec=spec) for spec in desired.values())
    for name, spec in desired.items():
        stored = current_specs.get(name, api.ServiceSpec())
        _complete(spec, stored, settings.grants)
        current, build = existing.get(name), builds.get(name)
        if current is not None:
            runs_once = services.is_job(current) or name in awaited
            follows = not runs_once and stack.restarted_with[name] & changed
            if (build and build.is_rebuilt) or follows:
                spec.task.force_update += 1
            for running in _running_specs(current):
                postpone_defaults(spec, running, stack)
            if current.spec != manual_changes.keep(spec, current):
                changed.add(name)
                canaries.only_scales(current, spec)  # fail before any service is updated
        local_images.apply(spec, stored, build)
    built = [desired[name] for name in stack.built]
    for text in await asyncio.to_thread(local_images.unpushed_warnings, built):
        warn(text)
    return desired


def _find_unchanged(
    stack: Stack, existing: Mapping[str, api.Service], own: Sequence[Grant], spec: api.ServiceSpec
) -> Iterator[api.ServiceSpec]:
    for stored in _running_specs(existing.get(spec.annotations.name)):
        trial = artifacts.with_artifact_of(spec, stored)
        _complete(trial, stored, own)
        postpone_defaults(trial, stored, stack)
        if artifacts.is_same_process(trial, stored):
            yield stored


def postpone_defaults(spec: api.ServiceSpec, stored: api.ServiceSpec, stack: Stack) -> None:
    """Remove the defaults that would be the only reason to replace a service's tasks."""
    written = [item for item in stack.defaulted.get(spec.annotations.name, ()) if item.read(spec)]
    spec_defaults.postpone(spec, stored, written)


def _running_specs(service: api.Service | None) -> list[api.ServiceSpec]:
    """Return the service's spec and, beside a canary, that of its other replicas."""
    if service is None:
        return []
    return [service.spec, service.previous_spec] if canaries.is_active(service) else [service.spec]


def _complete(spec: api.ServiceSpec, stored: api.ServiceSpec, own: Sequence[Grant]) -> None:
    """Give a spec the form in which the manager would store it."""
    keep_stored_form(spec, stored)
    # If the stored spec lacks the defaults, it may be an admin's, so the manager decides.
    if grants.with_defaults(stored, stored, own) == stored:
        spec.CopyFrom(grants.with_defaults(spec, stored, own))


async def resolve_references(
    stack: Stack,
    objects: Mapping[str, Mapping[str, Any]],
    existing: Mapping[str, api.Service],
    settings: DeploySettings,
) -> dict[str, api.ServiceSpec]:
    """Return the specs with the IDs of their objects and the digests of their images."""
    desired = {}
    for name, spec in stack.services.items():
        login = settings.credentials.get(spec.task.container.image, "")
        desired[name] = desired_spec(spec, existing.get(name), login)
        _resolve_payload_ids(desired[name], objects)
        _resolve_network_ids(desired[name], objects["network"])
    await _pin_images(desired, existing, settings.resolve_image)
    return desired


async def _pin_images(
    desired: Mapping[str, api.ServiceSpec], existing: Mapping[str, api.Service], policy: str
) -> None:
    """Pin images according to the policy. Unchanged images that are skipped keep their pin."""
    to_resolve = []
    for name, spec in desired.items():
        current = existing[name].spec if name in existing else None
        is_unchanged = current is not None and (
            current.annotations.labels.get(STACK_IMAGE) == spec.annotations.labels.get(STACK_IMAGE)
        )
        if policy == "always" or (policy == "changed" and not is_unchanged):
            to_resolve.append((spec, current))
        elif is_unchanged:
            keep_digest(spec, current)
    await pin_images(to_resolve)


def desired_spec(
    spec: api.ServiceSpec, current: api.Service | None, credentials: str
) -> api.ServiceSpec:
    """Copy the spec, adding the counter, labels and credentials that Compose files lack."""
    desired = api.ServiceSpec()
    desired.CopyFrom(spec)
    confinement.mark(desired)
    domains.mark(desired)
    replica_data.mark(desired)
    if current is not None:
        secret_env.keep_formats(desired, current.spec)
        spec_defaults.carry_over(desired, current.spec)
        desired.task.force_update = current.spec.task.force_update
        has_same_image = spec.task.container.image == current.spec.annotations.labels.get(
            STACK_IMAGE
        )
        own = (IMAGE_ID, IMAGE_TAG, REPLACED_IMAGES) if has_same_image else ()
        for key in (FILES_NODE, *own):
            if key in current.spec.annotations.labels:
                desired.annotations.labels[key] = current.spec.annotations.labels[key]
        if current.spec.task.container.HasField("pull_options"):
            old = current.spec.task.container.pull_options
            desired.task.container.pull_options.CopyFrom(old)
    if credentials:
        desired.task.container.pull_options.registry_auth = credentials
    return desired


def referenced_names(stack: Stack, kind: str) -> set[str]:
    return {
        getattr(reference, f"{kind}_name")
        for spec in stack.services.values()
        for reference in getattr(spec.task.container, f"{kind}s")
    }


def _resolve_payload_ids(spec: api.ServiceSpec, payloads: Mapping[str, Mapping[str, Any]]) -> None:
    container: Any = spec.task.container
    for kind in PAYLOAD_KINDS:
        for reference in getattr(container, f"{kind}s"):
            name = getattr(reference, f"{kind}_name")
            if name not in payloads[kind]:  # removed by another client
                raise NotFoundError(kind, name)
            payload = payloads[kind][name]
            setattr(reference, f"{kind}_id", payload.id)
            setattr(reference, f"{kind}_name", payload.spec.annotations.name)
    if container.privileges.credential_spec.config:
        config = payloads["config"][container.privileges.credential_spec.config]
        container.privileges.credential_spec.config = config.id


def _resolve_network_ids(spec: api.ServiceSpec, existing: Mapping[str, api.Network]) -> None:
    """Replace network names with IDs."""
    for attachment in spec.task.networks:
        if attachment.target not in existing:  # removed by another client
            raise NotFoundError("network", attachment.target)
        attachment.target = existing[attachment.target].id
