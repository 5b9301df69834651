"""Resolve the artifact options of a Compose service against its project."""

from collections.abc import Mapping
from dataclasses import replace

from swarmd import api
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.mounts import absolute_path
from swarmd.ctl.compose.project import LoadContext
from swarmd.errors import InvalidArgumentError
from swarmd.rules.releases import artifact_sources, artifacts
from swarmd.rules.settings import options


def with_absolute_path(text: str, context: LoadContext) -> str:
    """Return the value of the `artifact` option, with a local path made absolute."""
    try:
        source = artifact_sources.parse(text)
    except ValueError:
        return text  # reported with the service's other options
    if source.is_local:
        source = replace(source, location=absolute_path(source.location, context))
    return str(source)


def resolve(
    spec: api.ServiceSpec, secret_names: Mapping[str, str], context: LoadContext, key_path: KeyPath
) -> None:
    """Make a local path absolute, and add the secret. `secret_names` maps keys to full names."""
    try:
        artifacts.check_host_process(spec)
    except InvalidArgumentError as error:
        raise ComposeError(str(error), (*key_path, "image")) from error
    values = options.of_service(spec)
    if values.artifact is not None:
        source = with_absolute_path(str(values.artifact), context)
        options.set_option(spec, options.OPTIONS["artifact"], source)
    if key := values.artifact_secret:
        if key not in secret_names:
            raise ComposeError(
                f"artifact_secret: {excerpt(key)} is not defined in the top-level secrets", key_path
            )
        options.set_option(spec, options.OPTIONS["artifact_secret"], secret_names[key])
        artifacts.remove_secret_reference(spec.task.container)
        file = api.FileTarget(name=artifacts.SECRET_TARGET)
        spec.task.container.secrets.add(secret_name=secret_names[key], file=file)
