"""Find the privileges that a spec has beyond a user's grants and beyond another spec."""

from collections.abc import Hashable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from google.protobuf.message import Message

from swarmd import api
from swarmd.api import images
from swarmd.rules.runtime import confinement
from swarmd.rules.settings import options
from workers.manager.control.access import fields, rules
from workers.manager.control.access.permissions import RefusedError
from workers.manager.control.access.scope import Scope


def check_none_added(scope: Scope, current: api.ServiceSpec | None) -> None:
    """Refuse a privilege of the scope's spec that neither the grants nor `current` have."""
    if current is not None and _has_all(current):
        return
    needed, held = dict(_find(scope)), set[Hashable]()
    if current is not None and _is_host(current) == _is_host(scope.service):
        held = {key for key, _ in _find(replace(scope, service=current, stored=current))}
        if _is_root(current):
            held.add(("user", scope.service.task.container.user))
    for key, error in needed.items():
        if key not in held:
            raise error
    # A deployer may omit these, but they can be all that confines a privileged service.
    if needed and current and (lost := _protections(current) - _protections(scope.service)):
        raise scope.refuse(f"no {min(lost)}")


def _is_host(spec: api.ServiceSpec) -> bool:
    return images.is_host(spec.task.container.image)


def _is_root(spec: api.ServiceSpec) -> bool:
    """Return False for a container without a user, whose image may name any user."""
    user = spec.task.container.user
    return user in ("root", "0") or (not user and _is_host(spec))


def _has_all(spec: api.ServiceSpec) -> bool:
    """Return whether the spec is an unconfined host process of root."""
    level = confinement.level_of(api.Task(spec=spec.task, service_annotations=spec.annotations))
    return _is_host(spec) and _is_root(spec) and not level and not _protections(spec)


def _protections(spec: api.ServiceSpec) -> set[str]:
    container, values = spec.task.container, options.of_service(spec)
    flags = {
        "--read-only": container.read_only,
        "--security-opt no-new-privileges": container.privileges.no_new_privileges,
        "--private-tmp": values.private_tmp,
        "--private-devices": values.private_devices,
        "--private-network": values.private_network,
    }
    return {
        *(flag for flag, is_set in flags.items() if is_set),
        *(f"--cap-drop {name}" for name in container.capability_drop),
        *(f"--hidden-path {path}" for path in values.hidden_path),
        *(f"--read-only-path {path}" for path in values.read_only_path if not values.sandbox),
    }


def _find(scope: Scope) -> Iterator[tuple[Hashable, RefusedError]]:
    """Yield a key and a refusal for each setting that the grants do not allow."""
    container = scope.service.task.container
    checks: dict[Hashable, tuple[Any, Any]] = {
        ("user", container.user): (rules.check_user, container.user),
        "unconfined": (rules.check_confined, container),
    }
    for setting in _split(scope.service):
        key = setting.DESCRIPTOR.full_name, setting.SerializeToString(deterministic=True)
        checks[key] = (fields.check, setting)
    for name, (check, value) in checks.items():
        try:
            check(scope, value)
        except RefusedError as error:
            yield name, error


def _split(message: Message) -> Iterator[Message]:
    """Yield a message for each setting but the user, and for each entry of a list or map."""
    kind: Any = type(message)
    for field, value in message.ListFields():
        rule = fields.FIELDS[message.DESCRIPTOR.name][field.name]
        if isinstance(value, Message) and rule is fields.allow:
            yield from _split(value)
        elif isinstance(value, Mapping):
            yield from (kind(**{field.name: {key: text}}) for key, text in value.items())
        elif hasattr(value, "extend"):
            yield from (kind(**{field.name: [item]}) for item in value)
        elif rule is not rules.check_user:
            yield kind(**{field.name: value})
