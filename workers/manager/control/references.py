"""Validation of references to secrets, configs and networks."""

from collections.abc import Iterable, Sized

from swarmd import api
from swarmd.api.networks import is_ingress
from swarmd.errors import InvalidArgumentError
from swarmd.rules.releases import canaries
from swarmd.rules.runtime import secret_env
from swarmd.store import ReadTable, ReadTx, by


def check_secrets_exist(tx: ReadTx, container: api.ContainerSpec) -> None:
    """Check the ID and name of each referenced secret, and report all missing ones together."""
    references = ((r.secret_id, r.secret_name) for r in container.secrets)
    _check_exist("secret", tx.secrets, references)


def check_secret_variables(tx: ReadTx, spec: api.ServiceSpec) -> None:
    """Check the contents of the secrets that provide variables."""
    secret_env.check_spec(spec, lambda item: (tx.secrets.get(item.secret_id) or api.Secret()).spec)


def check_configs_exist(tx: ReadTx, container: api.ContainerSpec) -> None:
    references = ((r.config_id, r.config_name) for r in container.configs)
    _check_exist("config", tx.configs, references)


def check_no_ingress_attachment(tx: ReadTx, spec: api.TaskSpec) -> None:
    """Reject explicit attachments to the ingress network, which only serves published ports."""
    for attachment in spec.networks:
        network = tx.networks.get(attachment.target)
        if network is not None and is_ingress(network):
            name = network.spec.annotations.name
            raise InvalidArgumentError(
                f'Service cannot be explicitly attached to the ingress network "{name}"'
            )


def find_users(tx: ReadTx, kind: str, object_id: str) -> list[api.Service]:
    """Return the services that start tasks with a secret or config.

    During a canary update, that includes the previous spec. It never includes older revisions:
    users must be able to remove a secret that has leaked.
    """
    query = by.referenced_secret if kind == "secret" else by.referenced_config
    users = {service.id: service for service in tx.services.find(query(object_id))}
    for service in filter(canaries.is_active, tx.services.find()):
        references = getattr(service.previous_spec.task.container, f"{kind}s")
        if any(getattr(reference, f"{kind}_id") == object_id for reference in references):
            users[service.id] = service
    return list(users.values())


def check_unused(
    kind: str, name: str, users: list[api.Service] | list[api.Volume], noun: str = "service"
) -> None:
    """Refuse to remove an object that a service or a volume refers to."""
    if users:
        names = ", ".join(user.spec.annotations.name for user in users)
        raise InvalidArgumentError(
            f"{kind} '{name}' is in use by the following {plural(noun, users)}: {names}"
        )


def plural(noun: str, items: Sized) -> str:
    return noun if len(items) == 1 else f"{noun}s"


def _check_exist(
    kind: str,
    table: ReadTable[api.Secret] | ReadTable[api.Config],
    references: Iterable[tuple[str, str]],
) -> None:
    missing = []
    for object_id, name in references:
        stored = table.get(object_id)
        is_internal = isinstance(stored, api.Secret) and stored.internal
        if stored is None or stored.spec.annotations.name != name or is_internal:
            missing.append(name)
    if missing:
        raise InvalidArgumentError(f"{plural(kind, missing)} not found: {', '.join(missing)}")
