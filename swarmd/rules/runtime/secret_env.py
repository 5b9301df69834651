"""Secrets that a task receives as environment variables.

The options `secret_env` and `secret_env_file` name the secrets. For each name, the spec also has an
ordinary secret reference with a reserved target, so versions, rollbacks, access checks and delivery
work as they do for files. Only that reference selects the secret.

The reference's owner is the version of the `.env` format, so every task and revision keeps its own.
Format 1 takes values literally. Format 2 expands `${NAME}`, and accepts more kinds of lines.
"""

import re
from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import env_files
from swarmd.rules.settings import options
from swarmd.rules.settings.options import OPTIONS, ServiceOptions

_TARGET_PREFIX: Final = "swarmd.secret-env."
# An agent without this feature rejects the owner, instead of starting the task without variables.
_OWNER: Final = "requires-swarmd-0.5"

Read = Callable[[api.SecretReference], bytes]


def names(values: ServiceOptions) -> list[str]:
    """Return the names of the secrets in both options, sorted and without duplicates."""
    return sorted({*dict(values.secret_env).values(), *values.secret_env_file})


def target(name: str) -> api.FileTarget:
    """Return the target of the reference for a name in the options."""
    return api.FileTarget(name=_TARGET_PREFIX + name, uid=_OWNER)


def is_variable(reference: api.SecretReference) -> bool:
    """Return whether the reference provides variables instead of a file."""
    return reference.file.name.startswith(_TARGET_PREFIX)


def references(container: api.ContainerSpec) -> dict[str, api.SecretReference]:
    """Return the references that provide variables, by their name in the options."""
    return {
        reference.file.name.removeprefix(_TARGET_PREFIX): reference
        for reference in filter(is_variable, container.secrets)
    }


def env_file_references(spec: api.ServiceSpec) -> dict[str, api.SecretReference]:
    """Return the references to the secrets in `.env` format, by their name in the option."""
    by_name, files = references(spec.task.container), options.of_service(spec).secret_env_file
    return {name: by_name[name] for name in files if name in by_name}


def expands(reference: api.SecretReference) -> bool:
    """Return whether the secret is read in format 2."""
    return reference.file.uid == options.ENV_FORMAT_2_OWNER


def set_format(reference: api.SecretReference, *, expands: bool) -> None:
    """Select format 2, or else format 1, in which the client may have chosen any other owner."""
    if expands:
        reference.file.uid = options.ENV_FORMAT_2_OWNER
    elif reference.file.uid == options.ENV_FORMAT_2_OWNER:
        reference.file.uid = _OWNER


def keep_formats(spec: api.ServiceSpec, stored: api.ServiceSpec) -> None:
    """Copy the formats that the manager has chosen, so that they do not appear as a change."""
    new, old = env_file_references(spec), env_file_references(stored)
    for name in new.keys() & old.keys():
        set_format(new[name], expands=expands(old[name]))


def file_references(container: api.ContainerSpec) -> list[api.SecretReference]:
    """Return the references to the secrets that the task receives as files."""
    return [reference for reference in container.secrets if not is_variable(reference)]


def resolve(values: ServiceOptions, container: api.ContainerSpec, read: Read) -> dict[str, str]:
    """Return the variables to set on top of the spec's, or raise InvalidArgumentError.

    As with Compose's `env_file`, the spec's own variables override those of a file. Errors never
    contain any part of a secret.
    """
    for option in (OPTIONS["secret_env"], OPTIONS["secret_env_file"]):
        option.parse(values.invalid.get(option, ""))
    by_name = references(container)
    if missing := [name for name in names(values) if name not in by_name]:
        raise InvalidArgumentError(
            f"secret {missing[0]} is used for variables, so the service must also have it with the"
            f" target {target(missing[0]).name}; swarmctl adds it"
        )
    variables: dict[str, str] = {}
    for name in values.secret_env_file:
        data, expand = read(by_name[name]), expands(by_name[name])
        variables |= env_files.parse_dotenv(data, f"secret {name}", expand=expand)
    for entry in container.env:
        variables.pop(entry.partition("=")[0], None)
    for variable, name in values.secret_env:
        source = f"secret {name}"
        value = re.sub(r"\r?\n\Z", "", env_files.decode(read(by_name[name]), source))
        env_files.check_size(variable, value, source)
        variables[variable] = value
    return variables


def check_spec(
    spec: api.ServiceSpec, find: Callable[[api.SecretReference], api.SecretSpec]
) -> None:
    """Raise InvalidArgumentError if a secret cannot provide its variables.

    A template is checked only by the node that expands it.
    """
    known_variables(spec, find)


def known_variables(
    spec: api.ServiceSpec, find: Callable[[api.SecretReference], api.SecretSpec]
) -> dict[str, str]:
    """Return the result of `resolve`, treating templates as empty."""

    def read(reference: api.SecretReference) -> bytes:
        secret = find(reference)
        return b"" if secret.HasField("templating") else secret.data

    return resolve(options.of_service(spec), spec.task.container, read)
