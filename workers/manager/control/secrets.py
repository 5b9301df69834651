"""Secret handlers. Secret data is redacted from every response."""

from swarmd import api
from swarmd.common import ids
from swarmd.errors import (
    AlreadyExistsError,
    InvalidArgumentError,
    NameConflictError,
    NotFoundError,
    SwarmError,
)
from swarmd.rules.releases import payload_versions
from swarmd.rules.releases.payloads import DRIVER_ERROR
from swarmd.store import WriteTx, by
from workers.manager.common.history import secret_rotation
from workers.manager.control import filters, names, payloads
from workers.manager.control.handlers import Context, Handlers, MissingError, invalid_argument
from workers.manager.control.references import check_unused, find_users


class Secrets(Handlers):
    async def CreateSecret(
        self, request: api.CreateSecretRequest, context: Context
    ) -> api.CreateSecretResponse:
        if not request.HasField("spec"):
            raise invalid_argument()
        _check_spec(request.spec)
        secret = api.Secret(id=ids.new_id(self._rng), spec=request.spec)
        try:
            secret = await self._store.update(lambda tx: tx.secrets.create(secret))
        except NameConflictError as error:
            name = request.spec.annotations.name
            raise AlreadyExistsError(f"secret {name} already exists") from error
        return api.CreateSecretResponse(secret=redact(secret))

    async def GetSecret(
        self, request: api.GetSecretRequest, context: Context
    ) -> api.GetSecretResponse:
        if not request.secret_id:
            raise InvalidArgumentError("secret ID must be provided")
        secret = self._store.view().secrets.get(request.secret_id)
        if secret is None:
            raise NotFoundError("secret", request.secret_id)
        return api.GetSecretResponse(secret=redact(secret))

    async def ListSecrets(
        self, request: api.ListSecretsRequest, context: Context
    ) -> api.ListSecretsResponse:
        criteria = request.filters
        query = filters.query_any(
            (by.name, criteria.names),
            (by.name_prefix, criteria.name_prefixes),
            (by.id_prefix, criteria.id_prefixes),
        )
        secrets = [
            redact(secret)
            for secret in self._store.view().secrets.find(query)
            if not secret.internal
            and filters.has_labels(secret.spec.annotations.labels, criteria.labels)
        ]
        return api.ListSecretsResponse(secrets=secrets)

    async def UpdateSecret(
        self, request: api.UpdateSecretRequest, context: Context
    ) -> api.UpdateSecretResponse:
        if not (request.secret_id and request.HasField("secret_version")):
            raise invalid_argument()

        def update(tx: WriteTx) -> api.Secret:
            secret = tx.secrets.copy(request.secret_id)
            if not request.HasField("spec"):
                raise invalid_argument()
            payloads.relabel(secret.spec, request.spec)
            secret.meta.version.CopyFrom(request.secret_version)
            return tx.secrets.update(secret)

        return api.UpdateSecretResponse(secret=redact(await self._store.update(update)))

    async def RemoveSecret(
        self, request: api.RemoveSecretRequest, context: Context
    ) -> api.RemoveSecretResponse:
        if not request.secret_id:
            raise InvalidArgumentError("secret ID must be provided")

        def remove(tx: WriteTx) -> None:
            secret = tx.secrets.get(request.secret_id)
            if secret is None:
                raise MissingError(f"could not find secret {request.secret_id}")
            users = find_users(tx, "secret", secret.id)
            base = payload_versions.base_name(secret)
            if secret == payload_versions.latest(base, tx.secrets.find()):
                users += (
                    item for item in tx.services.find(by.certificate(base)) if item not in users
                )
            check_unused("secret", secret.spec.annotations.name, users)
            volumes = [volume for volume in tx.volumes.find() if _uses_secret(volume, secret.id)]
            check_unused("secret", secret.spec.annotations.name, volumes, "volume")
            tx.secrets.delete(secret.id)
            if payload_versions.successor(secret.spec.annotations.name, tx.secrets.find()):
                secret_rotation.retire(tx, secret)

        await self._store.update(remove)
        return api.RemoveSecretResponse()


def redact(secret: api.Secret) -> api.Secret:
    """Return a copy of the secret without its data."""
    redacted = api.Secret()
    redacted.CopyFrom(secret)
    redacted.spec.ClearField("data")
    return redacted


def _uses_secret(volume: api.Volume, secret_id: str) -> bool:
    """Return whether the volume needs the secret, even if only to be detached or deleted."""
    return any(reference.secret == secret_id for reference in volume.spec.secrets)


def _check_spec(spec: api.SecretSpec) -> None:
    names.check_file_name(spec.annotations)
    if spec.HasField("driver"):
        if not spec.driver.name:
            raise InvalidArgumentError("secret driver must have a name")
        raise SwarmError(DRIVER_ERROR)  # with status UNKNOWN, as in SwarmKit
    payloads.check_size("secret", spec.data)
