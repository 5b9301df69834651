"""Check what a user who is not an admin deploys or runs. Each function raises RefusedError."""

from dataclasses import replace
from typing import Any, Final

from swarmd import api
from swarmd.api import labels
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.api.releases import artifact_sources, canaries, payload_versions
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.store import ReadTx, by
from workers.manager.access import fields, rules
from workers.manager.access.permissions import Permissions, RefusedError, stack_of
from workers.manager.access.scope import Scope

_UNFINISHED: Final = (api.UpdateStatus.UPDATING, api.UpdateStatus.PAUSED)


def check_service(
    tx: ReadTx, permissions: Permissions, spec: api.ServiceSpec, current: api.Service | None
) -> None:
    """Check the whole spec, because a new command would inherit what an admin has set."""
    name, stack = spec.annotations.name, stack_of(spec.annotations)
    stored = api.ServiceSpec() if current is None else current.spec
    scope = Scope(tx, permissions, stack, f"deploy service {name}", spec, stored)
    if _check_identity(scope, spec, current):
        scope.require_unclaimed("this name", lambda other: other.annotations.name == name)
    _check_service_fields(scope)
    for running in _running_specs(current) if current else ():
        _check_existing(tx, permissions, "change", running)
    check_volume_users(scope, mount_sources(spec))


def is_deployable(tx: ReadTx, permissions: Permissions, spec: api.ServiceSpec) -> bool:
    """Return whether the user could have deployed a stored spec."""
    try:
        _check_existing(tx, permissions, "deploy", spec)
    except RefusedError:
        return False
    return True


def check_secret(
    tx: ReadTx, permissions: Permissions, spec: api.SecretSpec, current: api.Secret | None
) -> None:
    _check_payload(tx, permissions, "secret", spec, current)


def check_config(
    tx: ReadTx, permissions: Permissions, spec: api.ConfigSpec, current: api.Config | None
) -> None:
    _check_payload(tx, permissions, "config", spec, current)


def check_network(
    tx: ReadTx, permissions: Permissions, spec: api.NetworkSpec, current: api.Network | None
) -> None:
    action = f"create network {spec.annotations.name}"
    scope = Scope(tx, permissions, stack_of(spec.annotations), action)
    _check_identity(scope, spec, current)
    fields.check(scope, spec)


def check_exec(tx: ReadTx, permissions: Permissions, task: api.Task, request: ExecRequest) -> None:
    """Check exec or cp against the task's own spec, which may be older than its service's."""
    spec = api.ServiceSpec(annotations=task.service_annotations, task=task.spec)
    scope = _check_existing(tx, permissions, "run a command in", spec)
    fields.check(replace(scope, is_running=False), request)


def check_one_off(tx: ReadTx, permissions: Permissions, service: api.Service) -> None:
    _check_existing(tx, permissions, "run a command in", service.spec)


def check_artifact_source(tx: ReadTx, permissions: Permissions, url: str, secret_id: str) -> None:
    """Check a download by the manager, which sends the secret to the URL's host."""
    scope = Scope(tx, permissions, "", "download an artifact")
    try:
        rules.check_url(scope, artifact_sources.parse(url).location)
    except ValueError as error:
        raise InvalidArgumentError(f"url: {error}") from error
    if secret_id:
        if (secret := tx.secrets.get(secret_id)) is None:
            raise NotFoundError("secret", secret_id)
        scope.require_object(f"secret {secret_id}", secret.spec.annotations)


def _running_specs(service: api.Service) -> list[api.ServiceSpec]:
    """Return the specs that tasks may have, or to which a failed update may return."""
    is_updating = canaries.is_active(service) or service.update_status.state in _UNFINISHED
    has_previous = is_updating and service.HasField("previous_spec")
    return [service.spec, service.previous_spec] if has_previous else [service.spec]


def mount_sources(spec: api.ServiceSpec) -> set[str]:
    return {mount.source for mount in spec.task.container.mounts} - {""}


def check_volume_users(scope: Scope, volumes: set[str]) -> None:
    """Refuse a volume that a privileged service also mounts."""
    for service in scope.tx.services.find() if volumes else ():
        for spec in _running_specs(service):
            shared = volumes & mount_sources(spec)
            if shared and not is_deployable(scope.tx, scope.permissions, spec):
                raise scope.refuse(f"volume {min(shared)}, which a privileged service uses")


def _check_service_fields(scope: Scope) -> None:
    rules.check_user(scope, scope.service.task.container.user)
    rules.check_confined(scope, scope.service.task.container)
    fields.check(scope, scope.service)


def _check_existing(
    tx: ReadTx, permissions: Permissions, verb: str, spec: api.ServiceSpec
) -> Scope:
    """Require that the deployer could have deployed a stored spec, and return its scope."""
    action = f"{verb} service {spec.annotations.name}"
    scope = Scope(tx, permissions, stack_of(spec.annotations), action, spec, spec, is_running=True)
    permissions.require(Grant.DEPLOYER, scope.stack, action)
    _check_service_fields(scope)
    return scope


def _check_identity(scope: Scope, spec: Any, current: Any) -> bool:
    """Check an object's stack and name, and return whether either is new."""
    if current is not None:
        old = current.spec.annotations
        scope.permissions.require(Grant.DEPLOYER, stack_of(old), scope.action)
        if (old.name, stack_of(old)) == (spec.annotations.name, scope.stack):
            return False
    if not (scope.stack or scope.can_deploy("")):
        missing = f"--label {labels.STACK}=STACK, or the deployer role for the whole cluster"
        raise scope.permissions.refuse(f"{scope.action} outside a stack", missing)
    scope.permissions.require(Grant.DEPLOYER, scope.stack, scope.action)
    scope.require_name("this name", spec.annotations.name)
    return True


def _check_payload(
    tx: ReadTx, permissions: Permissions, kind: str, spec: Any, current: Any
) -> None:
    """Check a secret or config. A new version reaches the services that use an earlier one."""
    name = spec.annotations.name
    scope = Scope(tx, permissions, stack_of(spec.annotations), f"write {kind} {name}")
    _check_identity(scope, spec, current)
    fields.check(scope, spec)
    base = spec.annotations.labels.get(labels.VERSION_OF, name)
    if current is not None and base == payload_versions.base_name(current):
        return
    if base != name and not payload_versions.is_version_name(name, base):
        raise scope.refuse(f"the label {labels.VERSION_OF}={base}")
    referenced = by.referenced_secret if kind == "secret" else by.referenced_config
    for version in getattr(tx, f"{kind}s").find():
        if payload_versions.base_name(version).lower() == base.lower():
            scope.require_object(f"the name of {kind} {base}", version.spec.annotations)
            for service in tx.services.find(referenced(version.id)):
                _check_existing(tx, permissions, f"change {kind} {base} of", service.spec)
