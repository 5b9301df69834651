"""Choose the format in which a service reads each of its `.env` secrets.

Only the manager has both the spec and the data. It selects format 2 only if the file has another
meaning in it, so that other services keep their tasks. Restarts and rollbacks do not pass through
here: they keep the format in their spec.
"""

from functools import partial

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import env_files, secret_env
from swarmd.store import ReadTx


def select_for_new_secrets(tx: ReadTx, spec: api.ServiceSpec, service_id: str = "") -> None:
    """Set the formats for a creation or update. A secret that the service has keeps its format."""
    service = tx.services.get(service_id) or api.Service()
    known = {
        reference.secret_id: secret_env.expands(reference)
        for stored in (service.previous_spec, service.spec)
        for reference in secret_env.env_file_references(stored).values()
    }
    for reference in secret_env.env_file_references(spec).values():
        expands = known.get(reference.secret_id)
        if expands is None:
            expands = _needs_format_2(_find(tx, reference))
        secret_env.set_format(reference, expands=expands)


def select_for_deployment(
    tx: ReadTx, spec: api.ServiceSpec, service: api.Service | None, rotated_id: str = ""
) -> list[str]:
    """Set the formats, and return warnings that name the variables which change as a result.

    A rotation affects only the secret that it creates.
    """
    stored = secret_env.env_file_references(service.spec) if service else {}
    warnings = []
    for name, reference in secret_env.env_file_references(spec).items():
        if rotated_id not in ("", reference.secret_id):
            continue
        secret = _find(tx, reference)
        expands = _needs_format_2(secret)
        if expands and service and name in stored and not secret_env.expands(stored[name]):
            subject = f"${{NAME}} in secret {name}"
            if _is_opaque(secret):
                warnings.append(f"{subject} is now expanded, which can change any of its variables")
            elif changed := _changed_names(tx, spec, reference):
                warnings.append(env_files.describe_expansion(f"secret {name}", changed))
        secret_env.set_format(reference, expands=expands)
    return [f"{spec.annotations.name}: {warning}" for warning in warnings]


def _find(tx: ReadTx, reference: api.SecretReference) -> api.SecretSpec:
    return (tx.secrets.get(reference.secret_id) or api.Secret()).spec


def _is_opaque(secret: api.SecretSpec) -> bool:
    """Return whether the contents are unknown until a task starts."""
    return secret.HasField("templating") or secret.HasField("driver")


def _needs_format_2(secret: api.SecretSpec) -> bool:
    if _is_opaque(secret) or not env_files.has_old_syntax(secret.data):
        return True
    parse = partial(env_files.parse_dotenv, secret.data, "")
    try:
        return b"$" in secret.data and parse(expand=True) != parse(expand=False)
    except InvalidArgumentError:
        return True  # The check of the spec reports it.


def _changed_names(tx: ReadTx, spec: api.ServiceSpec, reference: api.SecretReference) -> list[str]:
    def read(*, expands: bool) -> dict[str, str]:
        secret_env.set_format(reference, expands=expands)
        return secret_env.known_variables(spec, partial(_find, tx))

    try:
        old, new = read(expands=False), read(expands=True)
    except InvalidArgumentError:
        return []
    return [name for name in new if new[name] != old[name]]
