"""Resolve the secrets, configs, networks and registry credentials that a service refers to."""

from collections.abc import Iterable
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import images
from swarmd.ctl.client import secret_versions
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.values import flatten, is_long_syntax, parse_long_syntax
from swarmd.errors import SwarmError
from swarmd.features import registry_login
from swarmd.rules.releases.payload_versions import is_version_name
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options

_WORLD_READABLE: Final = 0o444
_FILE_FIELDS: Final = ("source", "src", "target", "uid", "gid", "mode")
_NETWORK_FIELDS: Final = ("name", "alias", "driver-opt")
Reference = tuple[str, api.FileTarget]


async def add_references(
    control: Control, spec: api.ServiceSpec, kind: str, lists: Iterable[tuple[str, ...]]
) -> None:
    """Add references to the latest versions of secrets or configs, or raise NotFoundError."""
    references = [reference for parts in lists for reference in parse_references(parts, kind)]
    for name, file in references:
        latest = await secret_versions.resolve_latest(control, kind, name)
        if not images.is_host(spec.task.container.image):  # Docker Engine requires an owner
            file.uid, file.gid = file.uid or "0", file.gid or "0"
        ids = {f"{kind}_id": latest.id, f"{kind}_name": latest.spec.annotations.name}
        _reference_field(spec, kind).add(file=file, **ids)


async def match_secret_variables(control: Control, spec: api.ServiceSpec) -> None:
    """Add and remove references to match the secret variables. The others keep their versions."""
    container, names = spec.task.container, secret_env.names(options.of_service(spec))
    existing = secret_env.references(container)
    for name in existing.keys() - names:
        container.secrets.remove(existing[name])
    for name in (name for name in names if name not in existing):
        latest = await secret_versions.resolve_latest(control, "secret", name)
        container.secrets.add(
            secret_id=latest.id,
            secret_name=latest.spec.annotations.name,
            file=secret_env.target(name),
        )


def remove_references(spec: api.ServiceSpec, kind: str, lists: Iterable[Iterable[str]]) -> None:
    """Remove the files of secrets or configs by name, ID or ID prefix."""
    references = _reference_field(spec, kind)
    for text in flatten(lists):
        removed = _matching_ids(references, kind, text.partition(":")[0].strip())
        kept = [
            reference
            for reference in references
            if getattr(reference, f"{kind}_id") not in removed or secret_env.is_variable(reference)
        ]
        del references[:]
        references.extend(kept)


def _matching_ids(references: Iterable[Any], kind: str, name_or_id: str) -> set[str]:
    """Match references by the same rules as `resolve`, even if their objects no longer exist."""
    names = {getattr(ref, f"{kind}_id"): getattr(ref, f"{kind}_name") for ref in references}
    if name_or_id in names:
        return {name_or_id}
    if by_name := {
        object_id for object_id, name in names.items() if name.lower() == name_or_id.lower()
    }:
        return by_name
    if versions := {
        object_id for object_id, name in names.items() if is_version_name(name, name_or_id)
    }:
        return versions
    by_prefix = {
        object_id for object_id in names if name_or_id and object_id.startswith(name_or_id)
    }
    if len(by_prefix) > 1:
        candidates = ", ".join(f"{names[match]} ({match})" for match in sorted(by_prefix))
        raise click.BadParameter(
            f"{name_or_id} is ambiguous: {candidates}", param_hint=f"--{kind}-rm"
        )
    return by_prefix


def _reference_field(spec: api.ServiceSpec, kind: str) -> Any:
    return getattr(spec.task.container, f"{kind}s")


def parse_references(parts: tuple[str, ...], kind: str) -> list[Reference]:
    """Parse a list of `name[:target]` entries, or one `source=NAME,target=FILE,...` entry."""
    if any(map(is_long_syntax, parts)):
        return [_parse_long_syntax(",".join(parts), kind)]
    return [_parse_short_syntax(text, kind) for text in parts]


def _parse_short_syntax(text: str, kind: str) -> Reference:
    name, separator, target = (part.strip() for part in text.partition(":"))
    if not name or (separator and not target):
        raise click.BadParameter(f"{text!r} is not name[:target]", param_hint=f"--{kind}")
    # Docker Engine requires a numeric owner.
    return name, api.FileTarget(name=target or name, uid="0", gid="0", mode=_WORLD_READABLE)


def _parse_long_syntax(text: str, kind: str) -> Reference:
    fields = dict(parse_long_syntax(text, f"--{kind}", _FILE_FIELDS))
    name = fields.get("source") or fields.get("src")
    if not name:
        raise click.BadParameter(f"{text!r} has no source=NAME", param_hint=f"--{kind}")
    file = api.FileTarget(
        name=fields.get("target", name),
        uid=fields.get("uid", "0"),
        gid=fields.get("gid", "0"),
        mode=_parse_mode(fields["mode"], kind) if "mode" in fields else _WORLD_READABLE,
    )
    return name, file


def _parse_mode(text: str, kind: str) -> int:
    try:
        return int(text, 8)
    except ValueError as error:
        raise click.BadParameter(
            f"{text!r} is not a file mode such as 0400", param_hint=f"--{kind}"
        ) from error


async def set_network(control: Control, spec: api.ServiceSpec, name: str) -> None:
    """Replace the service's networks with this one, or with none if the name is empty."""
    del spec.task.networks[:]
    if name:
        spec.task.networks.add(target=(await resolve(control, "network", name)).id)


async def change_networks(
    control: Control, spec: api.ServiceSpec, added: Iterable[str], removed: Iterable[str]
) -> None:
    """Detach and attach networks, given as NAME or `name=NAME,alias=NAME,driver-opt=KEY=VALUE`."""
    for name in removed:
        detached = await resolve(control, "network", name)
        kept = [attachment for attachment in spec.task.networks if attachment.target != detached.id]
        del spec.task.networks[:]
        spec.task.networks.extend(kept)
    for text in added:
        network = _parse_attachment(text)
        network.target = (await resolve(control, "network", network.target)).id
        if network.target in {attachment.target for attachment in spec.task.networks}:
            raise click.ClickException(f"the service is already attached to network {text}")
        spec.task.networks.append(network)


def _parse_attachment(text: str) -> api.NetworkAttachmentConfig:
    attachment = api.NetworkAttachmentConfig(target=text)
    if not is_long_syntax(text):
        return attachment
    fields = parse_long_syntax(text, "--network", _NETWORK_FIELDS)
    attachment.target = dict(fields).get("name", "")
    attachment.aliases.extend(value for key, value in fields if key == "alias")
    for key, _, value in (value.partition("=") for key, value in fields if key == "driver-opt"):
        attachment.driver_attachment_opts[key] = value
    if not attachment.target:
        raise click.BadParameter(f"{text!r} has no name=NAME", param_hint="--network")
    return attachment


def require_registry_auth(image: str) -> str:
    """Return the encoded credentials for the image's registry, or raise ClickException."""
    header = find_registry_auth(image)
    if not header:
        raise click.ClickException(f"--with-registry-auth: no login for {image}: log in first")
    return header


def find_registry_auth(image: str) -> str:
    """Return the encoded registry credentials, or an empty string if there are none.

    This may block on a credential helper, and raises ClickException if the lookup fails.
    """
    try:
        return registry_login.header(image)
    except SwarmError as error:
        raise click.ClickException(f"--with-registry-auth: {image}: {error}") from error
