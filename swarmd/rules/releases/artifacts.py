"""The artifact of a service or task, and the release that a node installs for it."""

import hashlib
import json
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.releases.artifact_sources import Source
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options

SECRET_TARGET: Final = "swarmd.artifact-secret"  # noqa: S105 - a file name
"""The target of the secret reference that holds the download credentials. Tasks do not get it."""
MAKE_ROOM: Final = "make-room"
"""The node call with which a manager has its own agent free space for an upload."""
PREFIX_CHARS: Final = 16
"""The number of characters of its digest that a release's name starts with."""


@dataclass(frozen=True, slots=True)
class Inputs:
    """The variables and files that a service names for its setup command, sorted by name."""

    variables: tuple[tuple[str, str], ...]
    files: tuple[tuple[str, str], ...]
    """The target and ID of each secret or config. An ID is random, and its data is immutable."""


@dataclass(frozen=True, slots=True)
class Release:
    """An artifact, unpacked for a user and set up. Services with equal releases share the files."""

    source: Source
    setup: str
    user: str
    inputs: Inputs | None = None
    """None if the service names none. The setup command then gets everything that its task has."""
    sandbox_stack: str | None = None
    """The stack of a sandboxed setup command, whose result must not run anywhere else."""
    writable: tuple[str, ...] = ()
    """The directories of which each task gets a copy. Missing ones are added to the release."""

    @property
    def name(self) -> str:
        """The name of its directory. Running tasks depend on it, so the formula must not change."""
        identity: list[object] = [self.source.digest, self.source.name, self.setup, self.user]
        if self.inputs is not None:
            identity += [self.inputs.variables, self.inputs.files]
        is_since_0_4 = self.source.is_upload or self.inputs is not None
        if self.setup and self.source.directory and is_since_0_4:
            identity.append(self.source.directory)  # the setup command runs there
        if self.sandbox_stack is not None:
            identity.append({"stack": self.sandbox_stack})
        if self.writable:
            identity.append({"writable": [self.source.directory, *self.writable]})
        suffix = hashlib.sha256(json.dumps(identity).encode()).hexdigest()[:PREFIX_CHARS]
        return f"{self.source.digest[:PREFIX_CHARS]}-{suffix}"


def of_service(spec: api.ServiceSpec) -> Release | None:
    """Return the release that a service spec needs, if any."""
    return _release(spec.annotations, spec.task.container)


def of_task(task: api.Task) -> Release | None:
    """Return the release that a task needs, if any."""
    return _release(task.service_annotations, task.spec.container)


def _release(service: api.Annotations, container: api.ContainerSpec) -> Release | None:
    values = options.from_labels(service.labels, container.labels)
    if values.artifact is None:
        return None
    setup, inputs = values.artifact_setup, _inputs(values, container)
    stack = service.labels.get(labels.STACK, "") if setup and values.sandbox else None
    return Release(values.artifact, setup, container.user, inputs, stack, writable_paths(values))


def with_artifact_of(spec: api.ServiceSpec, stored: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy of the spec with the artifact of a stored one."""
    result = api.ServiceSpec()
    result.CopyFrom(spec)
    omitted = stored.annotations.labels.get(labels.OMITTED_FILES, "")
    set_artifact(result, options.of_service(stored).artifact, omitted)
    return result


def is_same_process(spec: api.ServiceSpec, stored: api.ServiceSpec) -> bool:
    """Return whether two specs run the same program from the same release."""
    has_same_options = options.task_settings(spec) == options.task_settings(stored)
    return has_same_options and spec.task.container == stored.task.container


def set_artifact(spec: api.ServiceSpec, source: Source | None, omitted_files: str) -> None:
    options.set_option(spec, options.OPTIONS["artifact"], str(source or ""))
    spec.annotations.labels.pop(labels.OMITTED_FILES, None)
    if omitted_files:
        spec.annotations.labels[labels.OMITTED_FILES] = omitted_files


def is_read_only(values: options.ServiceOptions) -> bool:
    """Return whether a task has a release that it cannot write to."""
    is_protected = values.artifact_read_only or values.sandbox or values.artifact_writable
    return bool(values.artifact and is_protected)


def writable_paths(values: options.ServiceOptions) -> tuple[str, ...]:
    """Return the writable directories in order, without those that are inside another."""
    paths = sorted(set(values.artifact_writable))
    return tuple(path for path in paths if not path.startswith(tuple(f"{top}/" for top in paths)))


def _inputs(values: options.ServiceOptions, container: api.ContainerSpec) -> Inputs | None:
    names, targets = values.artifact_setup_env, values.artifact_setup_secrets
    if not (values.artifact_setup and (names or targets)):
        return None
    entries = {entry.partition("=")[0]: entry for entry in container.env}  # the last one applies
    variables = {name: entry.partition("=")[2] for name, entry in entries.items() if "=" in entry}
    files = {reference.file.name: reference.config_id for reference in container.configs}
    for reference in container.secrets:  # Another format gives other values for the same ID.
        suffix = "/2" if secret_env.expands(reference) else ""
        files[reference.file.name] = reference.secret_id + suffix
    files.pop(SECRET_TARGET, None)
    # A variable from a secret is identified by that secret's ID. Any file may define a name.
    secrets = {secret for name, secret in values.secret_env if name in names}
    if names - variables.keys() - dict(values.secret_env).keys():
        secrets.update(values.secret_env_file)
    targets |= {secret_env.target(name).name for name in secrets}
    return Inputs(
        tuple((name, variables[name]) for name in sorted(names & variables.keys())),
        tuple((target, files[target]) for target in sorted(targets & files.keys())),
    )


def secret_reference(container: api.ContainerSpec) -> api.SecretReference | None:
    """Return the reference to the download credentials, if any."""
    return next((ref for ref in container.secrets if ref.file.name == SECRET_TARGET), None)


def remove_secret_reference(container: api.ContainerSpec) -> None:
    """Remove the reference to the download credentials, if any."""
    if (reference := secret_reference(container)) is not None:
        container.secrets.remove(reference)


def check_host_process(spec: api.ServiceSpec) -> None:
    """Raise InvalidArgumentError if a container has an artifact or a data directory."""
    values = options.of_service(spec)
    for name, advice in (
        ("artifact", "put the code in the image"),
        ("data_directory", "use a volume"),
    ):
        if getattr(values, name) and not images.is_host(spec.task.container.image):
            raise InvalidArgumentError(
                f"{options.OPTIONS[name].label} only applies to host processes: use the image"
                f" host, or {advice}"
            )


def check_spec(spec: api.ServiceSpec) -> None:
    """Raise InvalidArgumentError if a client has not completed the spec as swarmctl does."""
    check_host_process(spec)
    values, label = options.of_service(spec), options.OPTIONS["artifact"].label
    if (source := values.artifact) is None:
        return
    if source.is_local:
        raise InvalidArgumentError(
            f"{label}: {source.location} is a local path, which only swarmctl can upload"
        )
    if not source.digest:
        raise InvalidArgumentError(
            f"{label}: the URL is not pinned: append @sha256:HEX, or deploy with swarmctl"
        )
    if values.artifact_secret and source.is_url and not secret_reference(spec.task.container):
        raise InvalidArgumentError(
            f"{label}: the service must also have the secret {values.artifact_secret} with the"
            f" target {SECRET_TARGET}; swarmctl adds it"
        )
    if inputs := _inputs(values, spec.task.container):
        _check_inputs(inputs, values)


def _check_inputs(inputs: Inputs, values: options.ServiceOptions) -> None:
    if missing := sorted(values.artifact_setup_secrets - dict(inputs.files).keys()):
        raise InvalidArgumentError(
            f"{options.OPTIONS['artifact_setup_secrets'].label}: the service has no secret or"
            f" config with the target {missing[0]}; add it with --secret, or under secrets in a"
            " Compose file"
        )
    for name, value in inputs.variables:
        if "{{" in value:
            raise InvalidArgumentError(
                f"{options.OPTIONS['artifact_setup_env'].label}: {name} contains a template, but"
                " tasks share a build; give the variable a fixed value"
            )


def runs_own_code(spec: api.ServiceSpec) -> bool:
    """Return whether a program's code is in a user's directory, and so in no revision."""
    container = spec.task.container
    if not images.is_host(container.image):
        bound = (mount.target for mount in container.mounts if mount.type == api.Mount.BIND)
        return any(f"{container.dir}/".startswith(f"{path.rstrip('/')}/") for path in bound)
    is_program = supervisor_programs.identify(spec.annotations) is not None
    return (is_program or bool(container.dir)) and not options.of_service(spec).artifact
