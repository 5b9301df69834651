"""Plan the rotation of a secret or config."""

import hashlib
from random import Random
from typing import Any

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.common import ids
from swarmd.errors import NotFoundError
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.releases import canaries, deployments, payload_versions
from swarmd.store import WriteTx, by
from workers.manager.common.history import secret_rotation, stack_history
from workers.manager.control import env_formats, names, payloads
from workers.manager.deployments import changes, checkpoints, locks, rotation_checks
from workers.manager.deployments.rotation_checks import KINDS


def plan(
    tx: WriteTx, deployment: Deployment, data: bytes, now: float, rng: Random
) -> dict[str, api.ServiceSpec]:
    """Create the new version, and return the specs of the services that use it."""
    kind, specs = KINDS[deployment.action], {}
    table: Any = getattr(tx, f"{kind}s")
    stored = table.find()
    versions = [item for item in stored if payload_versions.base_name(item) == deployment.subject]
    if not versions:
        raise NotFoundError(kind, deployment.subject)
    latest = max(versions, key=payload_versions.version_number)
    taken = (item.spec.annotations.name for item in stored)
    created = type(latest)(
        id=ids.new_id(rng), spec=payload_versions.next_version(latest.spec, latest, taken)
    )
    created.spec.data = data
    names.check_file_name(created.spec.annotations)
    payloads.check_size(kind, created.spec.data)
    deployment.created_id, deployment.created_name = created.id, created.spec.annotations.name
    users, version_ids = {}, [item.id for item in versions]
    for service in tx.services.find():
        spec = api.ServiceSpec()
        spec.CopyFrom(service.spec)
        if payload_versions.update_references(spec, kind, version_ids, created):
            canaries.only_scales(service, spec)  # fail before any service is updated
            users[spec.annotations.name], specs[spec.annotations.name] = service, spec
    locks.acquire(tx, deployment, [f"{kind} {deployment.subject}", *map(_lock_of, users.values())])
    for stack in deployments.stacks(deployment):
        checkpoints.confirm_current(tx, stack, now)
    running = rotation_checks.running_stacks(tx, kind, version_ids)
    for stack in sorted(running.union(deployments.stacks(deployment))):
        history = stack_history.read_with_failures(tx, stack, now)
        rotation_checks.check_release(tx, history, deployment, version_ids)
    rotation_checks.check_migrations(tx, users, deployment, now)
    graph = {name: dependencies.read(service.spec) for name, service in users.items()}
    for name in dependencies.in_order(graph):
        changes.add_member(tx, deployment, users[name], Deployment.UPDATE)
    for stack in deployments.stacks(deployment):
        locks.protect(deployment, changes.running_migrations(tx, stack))
    if kind == "secret":
        deployment.is_certificate = bool(tx.services.find(by.certificate(deployment.subject)))
        _retire(tx, deployment, latest, created)
    table.create(created)
    for name, spec in specs.items():
        deployment.warnings.extend(
            env_formats.select_for_deployment(tx, spec, users[name], created.id)
        )
    return specs


def _retire(tx: WriteTx, deployment: Deployment, latest: api.Secret, created: api.Secret) -> None:
    digest = hashlib.sha256(created.spec.data).digest()
    if secret_rotation.compare(tx, latest, digest).superseded:
        deployment.warnings.append(
            f"secret {deployment.subject} returns to the value of a superseded version"
        )
    secret_rotation.retire(tx, latest)


def _lock_of(service: api.Service) -> str:
    stack = stack_history.stack_of(service.spec)
    return deployments.stack_lock(stack) if stack else f"service {service.spec.annotations.name}"
