"""Validation of references to secrets, configs and networks."""

from collections.abc import Iterable, Sized

from swarmd import api
from swarmd.api.networks import is_ingress
from swarmd.errors import InvalidArgumentError
from swarmd.store import ReadTable, ReadTx


def check_secrets_exist(tx: ReadTx, container: api.ContainerSpec) -> None:
    """Check the ID and name of each referenced secret, and report all missing ones together."""
    references = ((r.secret_id, r.secret_name) for r in container.secrets)
    _check_exist("secret", tx.secrets, references)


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
        if stored is None or stored.spec.annotations.name != name:
            missing.append(name)
    if missing:
        raise InvalidArgumentError(f"{plural(kind, missing)} not found: {', '.join(missing)}")
