"""Keep rollbacks and stale stack files from undoing the rotation of a secret.

The old password may no longer work. However, a version that only failed revisions have used is
undone, because it may be the cause of the failure.
"""

import hashlib
import hmac
import re
from collections.abc import Iterable, Mapping
from typing import Final

from swarmd import api
from swarmd.api.protos.revisions_pb2 import GetSecretMatchResponse, Revision, StackHistory
from swarmd.rules import labels
from swarmd.rules.releases import payload_versions
from swarmd.rules.runtime import secret_env
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.history import recording, service_history, stack_history, verdict

_MAX_RETIRED: Final = 200
_PASSWORD: Final = re.compile(r"(?i)\w*(pass|secret|token|key)\w*=|\w+=[\w+]+://[^/@:]*:[^/@]*@")
_SALT_BYTES: Final = 16
Secrets = Mapping[str, api.Secret]


def of_stack(tx: ReadTx, history: StackHistory) -> Secrets:
    """Return the secrets of the stack's last revision that has not failed, by ID."""
    working = stack_history.last_working(history.revisions)
    members = () if working is None else working.members.values()
    return _used_by(tx, (service_history.find(tx, m.service_id, m.revision) for m in members))


def of_service(tx: ReadTx, service: api.Service, now: float) -> Secrets:
    """Return the secrets of the service's last revision that has not failed, by ID."""
    history = service_history.read(tx, service)
    if verdict.is_bad(tx, service, now):
        history.pop()
    return _used_by(tx, [item for item in history if not item.failed][-1:])


def _used_by(tx: ReadTx, revisions: Iterable[Revision | None]) -> Secrets:
    return {
        secret.id: secret
        for revision in filter(None, revisions)
        for reference in revision.spec.task.container.secrets
        if (secret := tx.secrets.get(reference.secret_id)) is not None
    }


def keep(tx: ReadTx, revision: Revision, current: Secrets) -> Revision:
    """Return a revision with the current versions in place of the secrets that they supersede."""
    result = Revision()
    result.CopyFrom(revision)
    references = result.spec.task.container.secrets
    for reference in (item for item in references if item.secret_id not in current):
        if later := payload_versions.successor(reference.secret_name, current.values()):
            reference.secret_id, reference.secret_name = later.id, later.spec.annotations.name
            if reference in secret_env.env_file_references(result.spec).values():
                secret_env.set_format(reference, expands=_was_expanded(tx, revision, later.id))
    return result


def _was_expanded(tx: ReadTx, revision: Revision, secret_id: str) -> bool:
    """Return whether the secret last worked in format 2 in this service, or else in another."""
    service = tx.services.get(revision.service_id)
    history = service_history.read(tx, service) if service else []
    specs = [item.spec for item in reversed(history) if not item.failed]
    specs += (user.spec for user in tx.services.find(by.referenced_secret(secret_id)))
    used = (item for spec in specs for item in secret_env.env_file_references(spec).values())
    return next((secret_env.expands(item) for item in used if item.secret_id == secret_id), False)


def describe(tx: ReadTx, service: api.Service, restored: Revision | None) -> list[str]:
    """Name the superseded secrets that a rollback has restored, and those that it has not."""
    references = service.spec.task.container.secrets
    if not references:
        return []
    original = () if restored is None else restored.spec.task.container.secrets
    return payload_versions.superseded_warnings(service, tx.secrets.find()) + [
        f"{service.spec.annotations.name} keeps secret {new.secret_name} instead of returning to"
        f" {old.secret_name}: change its value with `swarmctl secret update`"
        for old, new in zip(original, references, strict=False)
        if old.secret_id != new.secret_id
    ]


def describe_variables(old: api.Service, service: api.Service) -> list[str]:
    """Name the ordinary variables with a password that a rollback has changed."""
    before, after = (set(item.spec.task.container.env) for item in (old, service))
    names = {entry.partition("=")[0] for entry in before - after if _PASSWORD.match(entry)}
    return [
        f"the rollback restores an earlier {name}, whose password may no longer work: to keep the"
        " current value in a rollback, move it to a secret"
        for name in sorted(names & {entry.partition("=")[0] for entry in after})
    ]


def retire(tx: WriteTx, secret: api.Secret) -> None:
    """Remember a value that an operator has replaced, even after its version is deleted."""
    stack = secret.spec.annotations.labels.get(labels.STACK)
    if not stack:
        return
    salt = hashlib.sha256(secret.id.encode()).digest()[:_SALT_BYTES]  # IDs are random
    history, mark = stack_history.read(tx, stack), _mark(salt, secret, _digest(secret))
    if history.revisions and mark not in history.retired_secrets:
        history.retired_secrets[:] = [*history.retired_secrets, mark][-_MAX_RETIRED:]
        recording.store_stack(tx, history)


def compare(tx: ReadTx, latest: api.Secret, digest: bytes) -> GetSecretMatchResponse:
    """Compare a value with a secret, and with its earlier versions in the same stack."""
    if hmac.compare_digest(_digest(latest), digest):
        return GetSecretMatchResponse(matches=True)
    stack = latest.spec.annotations.labels.get(labels.STACK, "")
    same = [
        item
        for item in tx.secrets.find()
        if payload_versions.base_name(item) == payload_versions.base_name(latest)
        and item.spec.annotations.labels.get(labels.STACK, "") == stack
        and hmac.compare_digest(_digest(item), digest)
    ]
    history = tx.stack_histories.get(stack_history.history_id(stack))
    is_retired = history is not None and any(
        hmac.compare_digest(mark, _mark(mark[:_SALT_BYTES], latest, digest))
        for mark in history.retired_secrets
    )
    is_rolled_back = any(_is_used(tx, item) for item in same) and not _is_used(tx, latest)
    return GetSecretMatchResponse(
        superseded=is_retired or bool(same), retired=is_retired and not is_rolled_back
    )


def _is_used(tx: ReadTx, secret: api.Secret) -> bool:
    return bool(tx.services.find(by.referenced_secret(secret.id)))


def _digest(secret: api.Secret) -> bytes:
    return hashlib.sha256(secret.spec.data).digest()


def _mark(salt: bytes, secret: api.Secret, digest: bytes) -> bytes:
    return salt + hmac.digest(salt, payload_versions.base_name(secret).encode() + digest, "sha256")
