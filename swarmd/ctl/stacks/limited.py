"""Prepare the deployment of a user who is not an admin."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from grpc import StatusCode, aio

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.access_pb2 import GetIdentityRequest, Grant
from swarmd.api.protos.deployments_pb2 import GetDeploymentCheckRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_stack_objects
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.stacks import deploy
from swarmd.errors import InvalidArgumentError, PermissionDeniedError
from swarmd.rules import grants
from swarmd.rules.lifecycle import manual_changes
from swarmd.rules.releases import artifacts
from swarmd.rules.releases.equivalence import keep_stored_form
from swarmd.rules.settings import kinds, options
from swarmd.rules.settings.spec_defaults import KEEP_VOLUMES


async def find_grants(control: Control, stack: str) -> list[Grant] | None:
    """Return the caller's deployer grants for the stack, or None for an admin."""
    identity = await control.access.GetIdentity(GetIdentityRequest())
    if identity.has_control_socket or grants.select(identity.grants, Grant.ADMIN, ""):
        return None
    return grants.select(identity.grants, Grant.DEPLOYER, stack)


async def refuses_defaults(control: Control) -> bool:
    """Return whether a manager before 0.9.0 may refuse a deployer the labels of the defaults."""
    managers = (
        node for node in await list_all(control, "node") if node.role == api.NodeRole.MANAGER
    )
    described = filter(nodes.is_described, managers)
    return not all(kinds.reads(node, "service.default-labels") for node in described)


async def check(
    control: Control, stack: Stack, settings: deploy.DeploySettings
) -> deploy.DeploySettings:
    """Raise one error for all that the manager would refuse, before anything is created.

    Return the settings with the grants whose defaults the manager will apply.
    """
    if (held := await find_grants(control, stack.name)) is None:
        await _check_domains(control, stack)
        return settings
    request, problems = GetDeploymentCheckRequest(name=stack.name, prune=settings.prune), []
    request.inactive.extend(stack.inactive)
    if held:
        await _omit_refused_default(control, stack)
        await _describe(control, stack, settings, request)
    try:
        await control.deployments.GetDeploymentCheck(request)
    except aio.AioRpcError as error:
        if error.code() is not StatusCode.PERMISSION_DENIED:
            raise
        problems.append(str(error.details()))
    try:
        await deploy.check_external(control, stack)
    except InvalidArgumentError as error:
        problems.append(f"{error}, or ask an admin to list it in your grant")
    if problems:
        raise PermissionDeniedError("\n".join(problems))
    return settings._replace(grants=held)


async def is_privileged(control: Control, stack: str, service: api.Service) -> bool:
    """Return whether a service exceeds the deployer's grants, so that it belongs to an admin."""
    request = GetDeploymentCheckRequest(name=stack, specs=[service.spec])
    request.specs[0].task.container.args.append("changed")  # an unchanged spec is always allowed
    try:
        await control.deployments.GetDeploymentCheck(request)
    except aio.AioRpcError as error:
        return error.code() is StatusCode.PERMISSION_DENIED
    return False


async def _omit_refused_default(control: Control, stack: Stack) -> None:
    names = [name for name, settings in stack.defaulted.items() if KEEP_VOLUMES in settings]
    for name in names if names and await refuses_defaults(control) else ():
        KEEP_VOLUMES.write(stack.services[name], "")


async def _check_domains(control: Control, stack: Stack) -> None:
    """Run the only part of the check that applies to admins."""
    if specs := [spec for spec in stack.services.values() if options.of_service(spec).domains]:
        request = GetDeploymentCheckRequest(name=stack.name, specs=specs)
        await control.deployments.GetDeploymentCheck(request)


async def _describe(
    control: Control,
    stack: Stack,
    settings: deploy.DeploySettings,
    request: GetDeploymentCheckRequest,
) -> None:
    """Add the new objects and all services, without contacting a registry or reading artifacts."""
    objects = await deploy.fetch_references(control, stack)
    own = await list_stack_objects(control, "network", stack.name)
    request.networks.extend(spec for name, spec in stack.networks.items() if name not in own)
    for kind in deploy.PAYLOAD_KINDS:
        message: Any = api.Secret if kind == "secret" else api.Config
        for name, spec in (await deploy.plan_payloads(control, kind, stack, warns=False)).items():
            objects[kind][name] = message(spec=spec)
            getattr(request, f"{kind}s").add().CopyFrom(spec)
            getattr(request, f"{kind}s")[-1].ClearField("data")
        for name in deploy.referenced_names(stack, kind) - objects[kind].keys():
            objects[kind][name] = message(spec={"annotations": {"name": name}})
    for name in {*stack.networks, *stack.external.get("network", ())}:
        objects["network"].setdefault(name, api.Network(id=name))
    existing = await list_stack_objects(control, "service", stack.name)
    offline = settings._replace(resolve_image="never")
    desired = await deploy.resolve_references(stack, objects, existing, offline)
    request.specs.extend(_as_if_unchanged(spec, stack, existing) for spec in desired.values())


def _as_if_unchanged(
    spec: api.ServiceSpec, stack: Stack, existing: Mapping[str, api.Service]
) -> api.ServiceSpec:
    """Assume that an artifact has its stored content, or else that it will be supplied.

    A file may contain a privileged service of an admin, as long as it does not change it.
    """
    current = existing.get(spec.annotations.name)
    source = options.of_service(spec).artifact
    old = current and options.of_service(current.spec).artifact
    if source and not source.is_upload:
        source = replace(source, digest="")
        is_same = old and (old.is_upload if source.is_local else replace(old, digest="") == source)
        options.set_option(spec, options.OPTIONS["artifact"], str(source))
        if current and is_same:
            spec = artifacts.with_artifact_of(spec, current.spec)
    if current is None:
        return spec
    keep_stored_form(spec, current.spec)
    deploy.postpone_defaults(spec, current.spec, stack)
    return manual_changes.keep(spec, current)
