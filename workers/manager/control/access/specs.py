"""Check what a user who is not an admin deploys or runs. Each function raises RefusedError."""

from collections.abc import Collection
from dataclasses import replace
from functools import partial
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.rules import labels
from swarmd.rules.releases import artifact_sources, canaries, payload_versions
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, by
from workers.manager.control.access import fields, limits, rules
from workers.manager.control.access.permissions import (
    Permissions,
    RefusedError,
    check_all,
    check_each,
    stack_of,
)
from workers.manager.control.access.scope import Scope, is_shared

_UNFINISHED: Final = (api.UpdateStatus.UPDATING, api.UpdateStatus.PAUSED)


def check_service(
    tx: ReadTx, permissions: Permissions, spec: api.ServiceSpec, current: api.Service | None
) -> None:
    """Check the whole spec, because a new command would inherit what an admin has set."""
    name, stack = spec.annotations.name, stack_of(spec.annotations)
    stored = api.ServiceSpec() if current is None else current.spec
    scope = Scope(tx, permissions, stack, f"deploy service {name}", spec, stored)
    is_new = _check_stack(scope, spec, current)

    def check_name() -> None:
        if is_new:
            scope.require_name("this name", name)
            scope.require_unclaimed("this name", lambda other: other.annotations.name == name)

    running = running_specs(current) if current else []
    check_all(
        check_name,
        partial(_check_service_fields, scope),
        partial(limits.check, scope),
        *(partial(_check_existing, tx, permissions, "change", item) for item in running),
        partial(check_volume_users, scope, mount_sources(spec)),
        partial(check_data_users, scope, rules.data_names(tx, spec)),
    )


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
    _check_object(scope, spec, current)


def check_exec(tx: ReadTx, permissions: Permissions, task: api.Task, request: ExecRequest) -> None:
    """Check exec or cp against the task's own spec, which may be older than its service's."""
    spec = api.ServiceSpec(annotations=task.service_annotations, task=task.spec)
    scope = _check_existing(tx, permissions, "run a command in", spec)
    limits.check(scope)
    check_data_users(scope, rules.data_names(tx, spec))
    fields.check(replace(scope, is_running=False), request)


def check_one_off(tx: ReadTx, permissions: Permissions, service: api.Service) -> None:
    limits.check(_check_existing(tx, permissions, "run a command in", service.spec))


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
        if not is_shared(secret, permissions.grants):
            scope.require_usable(f"secret {secret_id}", secret)


def running_specs(service: api.Service) -> list[api.ServiceSpec]:
    """Return the specs that tasks may have, or to which a failed update may return."""
    is_updating = canaries.is_active(service) or service.update_status.state in _UNFINISHED
    has_previous = is_updating and service.HasField("previous_spec")
    return [service.spec, service.previous_spec] if has_previous else [service.spec]


def mount_sources(spec: api.ServiceSpec) -> set[str]:
    """Return the names of the volumes. Granted paths are meant to be shared."""
    mounts = spec.task.container.mounts
    return {mount.source for mount in mounts if mount.type != api.Mount.BIND} - {""}


def check_volume_users(scope: Scope, volumes: set[str]) -> None:
    """Refuse a volume that a privileged service also mounts."""

    def check(volume: str) -> None:
        for service in scope.tx.services.find():
            for spec in running_specs(service):
                is_user = volume in mount_sources(spec)
                if is_user and not is_deployable(scope.tx, scope.permissions, spec):
                    raise scope.refuse(f"volume {volume}, which a privileged service uses")

    check_each(sorted(volumes), check)


def check_data_users(scope: Scope, names: Collection[str]) -> None:
    """Refuse a data directory that another, privileged service has."""
    for service in scope.tx.services.find() if names else ():
        for spec in running_specs(service):
            name = replica_data.base_name(spec)
            is_user = name in names and spec.annotations.name != scope.service.annotations.name
            if is_user and not is_deployable(scope.tx, scope.permissions, spec):
                raise scope.refuse(f"the data {name}, which a privileged service uses")


def check_certificate_users(tx: ReadTx, permissions: Permissions, base: str) -> None:
    """Refuse new data for a secret that is the certificate of a service out of the user's reach."""
    for service in tx.services.find(by.certificate(base)):
        _check_existing(tx, permissions, f"change secret {base} of", service.spec)


def _check_service_fields(scope: Scope) -> None:
    container = scope.service.task.container
    check_all(
        partial(rules.check_user, scope, container.user),
        partial(rules.check_confined, scope, container),
        partial(fields.check, scope, scope.service),
    )


def _check_existing(
    tx: ReadTx, permissions: Permissions, verb: str, spec: api.ServiceSpec
) -> Scope:
    """Require that the deployer could have deployed a stored spec, and return its scope."""
    action = f"{verb} service {spec.annotations.name}"
    scope = Scope(tx, permissions, stack_of(spec.annotations), action, spec, spec, is_running=True)
    permissions.require(Grant.DEPLOYER, scope.stack, action)
    _check_service_fields(scope)
    return scope


def _check_object(scope: Scope, spec: Any, current: Any) -> None:
    checks = [partial(fields.check, scope, spec)]
    if _check_stack(scope, spec, current):
        checks.insert(0, partial(scope.require_name, "this name", spec.annotations.name))
    check_all(*checks)


def _check_stack(scope: Scope, spec: Any, current: Any) -> bool:
    """Check an object's stack, and return whether its stack or name is new."""
    if current is not None:
        old = current.spec.annotations
        scope.permissions.require(Grant.DEPLOYER, stack_of(old), scope.action)
        if (old.name, stack_of(old)) == (spec.annotations.name, scope.stack):
            return False
    if not (scope.stack or scope.can_deploy("")):
        missing = f"--label {labels.STACK}=STACK, or the deployer role for the whole cluster"
        raise scope.permissions.refuse(f"{scope.action} outside a stack", missing)
    scope.permissions.require(Grant.DEPLOYER, scope.stack, scope.action)
    return True


def _check_payload(
    tx: ReadTx, permissions: Permissions, kind: str, spec: Any, current: Any
) -> None:
    """Check a secret or config. A new version reaches the services that use an earlier one."""
    name = spec.annotations.name
    scope = Scope(tx, permissions, stack_of(spec.annotations), f"write {kind} {name}")
    _check_object(scope, spec, current)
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
    if kind == "secret":
        check_certificate_users(tx, permissions, base)
