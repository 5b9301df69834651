"""Validation of task specs: resources, restart policy, placement, references and runtime."""

import json
from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError, UnimplementedError
from workers.manager.common.placement import constraints
from workers.manager.control import container_checks
from workers.manager.control.durations import nanos

_MIN_NANO_CPUS: Final = 1_000_000
_MIN_MEMORY_BYTES: Final = 4 << 20
_MIN_KIND_LENGTH: Final = 3
_RESERVED_KINDS: Final = frozenset({"container", "attachment"})

_Reference = api.SecretReference | api.ConfigReference


def check_task_spec(spec: api.TaskSpec) -> None:
    """Validate the task spec, raising a SwarmError for the first problem."""
    _check_resources(spec.resources.limits)
    _check_resources(spec.resources.reservations)
    _check_restart(spec.restart)
    constraints.parse(spec.placement.constraints)
    _check_secrets(spec.container)
    _check_configs(spec.container)
    _check_runtime(spec)


def _check_resources(resources: api.Resources) -> None:
    """Enforce the minimum CPU and memory values. Zero means no limit."""
    cpus = resources.nano_cpus
    if cpus != 0 and cpus < _MIN_NANO_CPUS:
        minimum = _MIN_NANO_CPUS / 1e9
        raise InvalidArgumentError(
            f"invalid cpu value {cpus / 1e9:g}: Must be at least {minimum:g}"
        )
    memory = resources.memory_bytes
    if memory != 0 and memory < _MIN_MEMORY_BYTES:
        raise InvalidArgumentError(f"invalid memory value {memory}: Must be at least 4MiB")


def _check_restart(policy: api.RestartPolicy) -> None:
    if nanos(policy.delay) < 0:
        raise InvalidArgumentError("TaskSpec: restart-delay cannot be negative")
    if nanos(policy.window) < 0:
        raise InvalidArgumentError("TaskSpec: restart-window cannot be negative")


def _check_runtime(spec: api.TaskSpec) -> None:
    runtime = spec.WhichOneof("runtime")
    if runtime is None:
        raise InvalidArgumentError("TaskSpec: missing runtime")
    if runtime == "container":
        container_checks.check_container(spec)
    elif runtime == "generic":
        _check_generic(spec.generic)
    else:
        raise UnimplementedError("RuntimeSpec: unimplemented runtime in service spec")


def _check_generic(spec: api.GenericRuntimeSpec) -> None:
    kind = json.dumps(spec.kind, ensure_ascii=False)
    if len(spec.kind.encode()) < _MIN_KIND_LENGTH:
        raise InvalidArgumentError(f"Generic runtime: Invalid name {kind}")
    if spec.kind.lower() in _RESERVED_KINDS:
        raise InvalidArgumentError(f"Generic runtime: {kind} is a reserved name")
    if not spec.HasField("payload"):
        raise InvalidArgumentError("Generic runtime is missing payload")
    if not spec.payload.type_url:
        raise InvalidArgumentError("Generic runtime is missing payload type")
    if not spec.payload.value:
        raise InvalidArgumentError("Generic runtime has an empty payload")


def _check_secrets(container: api.ContainerSpec) -> None:
    _check_references("secret", ((r.secret_id, r.secret_name, r) for r in container.secrets))


def _check_configs(container: api.ContainerSpec) -> None:
    _check_references("config", ((r.config_id, r.config_name, r) for r in container.configs))
    _check_credential_spec(container)


def _check_references(kind: str, references: Iterable[tuple[str, str, _Reference]]) -> None:
    """Check that every reference has a target and that file targets are unique."""
    targets: dict[str, str] = {}
    for object_id, name, reference in references:
        if not object_id or not name:
            raise InvalidArgumentError(f"malformed {kind} reference")
        target = reference.WhichOneof("target")
        if target is None:
            raise InvalidArgumentError(f"malformed {kind} reference, no target provided")
        if target == "file":
            _check_file(kind, name, reference.file.name, targets)


def _check_file(kind: str, name: str, path: str, targets: dict[str, str]) -> None:
    if not path:
        raise InvalidArgumentError(
            f"malformed file {kind} reference, invalid target file name provided"
        )
    if path in targets:
        raise InvalidArgumentError(
            f"{kind} references '{targets[path]}' and '{name}' have a conflicting target: '{path}'"
        )
    targets[path] = name


def _check_credential_spec(container: api.ContainerSpec) -> None:
    """Require a runtime reference to the credential spec's config, so the node receives it."""
    config_id = container.privileges.credential_spec.config
    runtime = {r.config_id for r in container.configs if r.WhichOneof("target") == "runtime"}
    if config_id and config_id not in runtime:
        raise InvalidArgumentError(
            f"CredentialSpec references config '{config_id}', but that config isn't in config "
            "references with RuntimeTarget"
        )
