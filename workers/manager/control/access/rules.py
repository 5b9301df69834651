"""The checks that the table in `fields` names. Each gets a field's value or raises RefusedError."""

import ipaddress
import socket
from collections.abc import Collection, Iterable
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

from swarmd import api
from swarmd.api import images, networks
from swarmd.rules import labels
from swarmd.rules.networking import domain_names
from swarmd.rules.networking.sockets import UnixAddress
from swarmd.rules.releases.payload_versions import base_name
from swarmd.rules.runtime import log_drivers, replica_data
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.placement import data_records
from workers.manager.control.access import paths, ports
from workers.manager.control.access.permissions import check_all, check_each, raise_all, stack_of
from workers.manager.control.access.scope import Scope
from workers.manager.control.access.supplies import has_digest

_PRIVATE_MOUNT_POINTS: Final = ("/tmp", "/var/tmp", "/dev/shm")  # noqa: S108 - mount points
_ULIMITS: Final = ("as", "core", "cpu", "data", "fsize", "nofile", "nproc", "stack")
_LOG_DRIVERS: Final = ("", "json-file", "local", "none", log_drivers.JOURNALD, log_drivers.SYSLOG)
_LOG_OPTIONS: Final = (
    *("compress", "max-buffer-size", "max-file", "max-size", "mode"),
    *("syslog-facility", "syslog-format", "tag"),
)
_NETWORK_OPTIONS: Final = (networks.CARRIER, networks.ENCRYPTED, "com.docker.network.driver.mtu")
_PERMISSION_BITS: Final = 0o777


def check_confined(scope: Scope, container: api.ContainerSpec) -> None:
    """Require the settings whose absence gives a task privileges."""
    if images.is_host(container.image):
        if not scope.options.sandbox:
            raise scope.refuse("an unconfined host process", "--sandbox, or the admin role")
    elif not container.privileges.no_new_privileges:
        raise scope.refuse(
            "a container that can gain privileges",
            "--security-opt no-new-privileges, or the admin role",
        )


def check_user(scope: Scope, text: str) -> None:
    """Require a granted user, with no group other than its own."""
    granted = sorted({name for grant in scope.grants for name in grant.run_as})
    user, separator, group = text.partition(":")
    if user not in granted or (separator and group != user):
        setting = f"--user {text}" if text else "the default user, root"
        choices = f"--user {' or '.join(granted)}, or " if granted else ""
        raise scope.refuse(setting, f"{choices}a deployer grant that lists another in --run-as")
    is_numeric = user.isascii() and user.isdecimal()
    is_process = images.is_host(scope.service.task.container.image)
    if is_process and is_numeric and separator:  # a node's group with that ID may be any group
        raise scope.refuse(
            f"the numeric group in --user {text}", f"--user {user}, or the admin role"
        )
    if not (is_numeric or is_process):
        raise scope.refuse(
            f"--user {text} in a container",
            "a numeric user ID from the grant's --run-as, because an image can map a name to root",
        )


def check_mounts(scope: Scope, mounts: Iterable[api.Mount]) -> None:
    """Allow tmpfs mounts, and a container's volumes and granted paths."""
    check_each(mounts, lambda mount: _check_mount(scope, mount))


def _check_mount(scope: Scope, mount: api.Mount) -> None:
    is_process = images.is_host(scope.service.task.container.image)
    if mount.type == api.Mount.TMPFS:
        # Root creates a process's mount points, and loads its own code below them for exec.
        if is_process and mount.target not in _PRIVATE_MOUNT_POINTS:
            targets = ", ".join(_PRIVATE_MOUNT_POINTS)
            raise scope.refuse(
                f"a tmpfs on {mount.target}", f"one of the targets {targets}, or the admin role"
            )
    elif mount.type == api.Mount.BIND:
        setting = f"the bind mount of {mount.source}"
        if is_process:
            missing = "a granted --read-only-path or --writable-path instead, or the admin role"
            raise scope.refuse(setting, missing)
        paths.require(scope, setting, mount.source, is_writable=not mount.readonly)
    elif mount.type != api.Mount.VOLUME or is_process:
        is_known = mount.type in api.Mount.Type.values()
        kind = api.Mount.Type.Name(mount.type).lower() if is_known else "unknown"
        raise scope.refuse(f"the {kind} mount of {mount.source}")
    elif mount.source:
        _check_volume(scope, mount.source)


def _check_volume(scope: Scope, name: str) -> None:
    if "{{" in name:
        raise scope.refuse(f"a template in the volume name {name}")
    scope.require_name(f"volume {name}", name)
    scope.require_unclaimed(
        f"volume {name}",
        lambda spec: any(mount.source == name for mount in spec.task.container.mounts),
    )


def check_data(scope: Scope, _text: str) -> None:
    """Allow only the data directories of the deployer's own stacks."""
    for name in data_names(scope.tx, scope.service):
        if name != scope.service.annotations.name:  # `specs` checks the name of a new service
            scope.require_name(f"the data {name}", name)
        check_data_owner(scope, name)


def check_data_owner(scope: Scope, name: str) -> None:
    scope.require_unclaimed(f"the data {name}", lambda spec: replica_data.base_name(spec) == name)
    for record in scope.tx.data.find():
        is_claimed = record.HasField("stack") and record.id.startswith(f"{name}.")
        if is_claimed and not scope.can_deploy(record.stack):
            raise scope.refuse(f"the data {name}", "the deployer role for the stack that owns it")


def data_names(tx: ReadTx, spec: api.ServiceSpec) -> list[str]:
    """Return the names of the directories that the spec has or follows, without their slots."""
    followed = options.of_service(spec).data_from
    names = replica_data.base_name(spec), followed, followed and data_records.resolve(tx, followed)
    return sorted({name.partition(".")[0] for name in names if name})


def check_volume_driver(scope: Scope, driver: api.Driver) -> None:
    """Allow no options, because those of the local driver can bind any host path."""
    _check_driver(scope, "volume", driver, ("", "local"))


def check_log_driver(scope: Scope, driver: api.Driver) -> None:
    """Allow no paths or addresses, because root opens them."""
    _check_driver(scope, "log", driver, _LOG_DRIVERS, _LOG_OPTIONS)


def check_network_driver(scope: Scope, driver: api.Driver) -> None:
    _check_driver(scope, "network", driver, ("", networks.OVERLAY), _NETWORK_OPTIONS)


def check_ipam_driver(scope: Scope, driver: api.Driver) -> None:
    _check_driver(scope, "IPAM", driver, ("", "default"))


def check_template_driver(scope: Scope, driver: api.Driver) -> None:
    """Allow Go templates, which read only the variables and files of their own task."""
    _check_driver(scope, "template", driver, ("", "golang"))


def _check_driver(
    scope: Scope, kind: str, driver: api.Driver, names: Collection[str], keys: Collection[str] = ()
) -> None:
    if driver.name not in names:
        raise scope.refuse(f"the {kind} driver {driver.name}")
    refused = sorted(key for key in driver.options if key not in keys)
    raise_all(scope.refuse(f"the {kind} driver option {key}") for key in refused)


def check_ulimits(scope: Scope, ulimits: Iterable[api.ContainerSpec.Ulimit]) -> None:
    """Refuse limits that stand for a capability, such as real-time priority."""
    refused = (ulimit.name for ulimit in ulimits if ulimit.name not in _ULIMITS)
    raise_all(scope.refuse(f"--ulimit {name}") for name in refused)


def check_oom_score(scope: Scope, score: int) -> None:
    if score < 0:
        raise scope.refuse("a negative --oom-score-adj")


def check_file_mode(scope: Scope, mode: int) -> None:
    if mode & ~_PERMISSION_BITS:
        raise scope.refuse(f"the mode {mode:o} for a secret or config")


def check_secrets(scope: Scope, references: Iterable[api.SecretReference]) -> None:
    def check(reference: api.SecretReference) -> None:
        secret = scope.tx.secrets.get(reference.secret_id)
        _check_reference(scope, f"secret {reference.secret_name}", secret)

    check_each(references, check)


def check_configs(scope: Scope, references: Iterable[api.ConfigReference]) -> None:
    def check(reference: api.ConfigReference) -> None:
        config = scope.tx.configs.get(reference.config_id)
        _check_reference(scope, f"config {reference.config_name}", config)

    check_each(references, check)


def check_attachment(scope: Scope, target: str) -> None:
    """Allow only the overlay networks of the deployer's stacks, and those in its grants."""
    network = _find_network(scope, target)
    setting = f"network {network.spec.annotations.name if network else target}"
    if network is not None and (
        networks.is_ingress(network)
        or networks.is_predefined(network)
        or networks.is_local(network)
    ):
        raise scope.refuse(setting)
    _check_reference(scope, setting, network)


def _find_network(scope: Scope, target: str) -> api.Network | None:
    table = scope.tx.networks
    return table.get(target) or next(iter(table.find(by.name(target))), None)


def check_aliases(scope: Scope, attachments: Iterable[api.NetworkAttachmentConfig]) -> None:
    """Keep a new alias on a shared network from attracting the traffic of other stacks."""
    kept = {(item.target, alias) for item in scope.stored.task.networks for alias in item.aliases}
    short_name = scope.service.annotations.name.removeprefix(f"{scope.stack}_")

    def check(target: str, alias: str) -> None:
        network = _find_network(scope, target)
        if network is None or scope.can_deploy(stack_of(network.spec.annotations)):
            return
        setting = f"the alias {alias} on the shared network {network.spec.annotations.name}"
        if alias != short_name:  # Compose always adds this one
            scope.require_name(setting, alias)
        for service in scope.tx.services.find(by.name(alias)):
            if any(item.target == network.id for item in service.spec.task.networks):
                scope.require_object(setting, service.spec.annotations, "another name, or ")

    aliases = {(item.target, alias) for item in attachments for alias in item.aliases}
    check_each(sorted(aliases - kept), lambda pair: check(*pair))


def _check_reference(scope: Scope, setting: str, target: Any) -> None:
    """Refuse another stack's object. A preview refers to objects that do not exist yet.

    A running task may still have one that was removed, so its stack is unknown.
    """
    if target is not None:
        scope.require_usable(setting, target)
    elif scope.is_running:
        raise scope.refuse(f"the removed {setting}")


def check_stack_label(scope: Scope, stack: str) -> None:
    """Keep a container or volume from appearing in another stack."""
    if stack != scope.stack:
        raise scope.refuse(f"the label {labels.STACK}={stack}")


def check_nice(scope: Scope, _text: str) -> None:
    if (scope.options.nice or 0) < 0:
        raise scope.refuse("a negative --nice")


def check_isolate(scope: Scope, _text: str) -> None:
    if scope.options.isolate is False:
        raise scope.refuse("--isolate=false")


def check_sockets(scope: Scope, text: str) -> None:
    """Treat a TCP socket as a published port, and require a granted path for a Unix socket."""
    addresses = scope.parse(options.OPTIONS["socket"], text)
    files = (item.path for item in addresses if isinstance(item, UnixAddress))
    check_all(
        partial(ports.check_ports, scope, ()),
        *(partial(paths.check_socket, scope, path) for path in files),
    )


def check_socket_owner(scope: Scope, text: str) -> None:
    """Allow any group, such as a proxy's, because it only gains access to the deployer's task."""
    user, _ = scope.parse(options.OPTIONS["socket_owner"], text)
    if user and not any(user in grant.run_as for grant in scope.grants):
        raise scope.refuse(f"--socket-owner {text}", "only a :GROUP, or a user from --run-as")


def check_dependencies(scope: Scope, _text: str) -> None:
    """Allow the deployer's services, including those that the same deployment creates."""
    kept = options.of_service(scope.stored).depends_on

    def check(name: str) -> None:
        if services := scope.tx.services.find(by.name(name)):
            scope.require_object(f"--depends-on {name}", services[0].spec.annotations)
        else:
            scope.require_name(f"--depends-on {name}", name)

    check_each(sorted(scope.options.depends_on.keys() - kept.keys()), check)


def check_domains(scope: Scope, _text: str = "") -> None:
    """Refuse a new name that no grant lists. The target of a redirect can be any name."""
    granted = [pattern for grant in scope.grants for pattern in grant.limits.domains]
    kept = options.of_service(scope.stored).domains

    def check(entry: str) -> None:
        name, _ = domain_names.split(entry)
        if not any(domain_names.covers(pattern, name) for pattern in granted):
            raise scope.refuse(f"domain {name}", "a grant that lists it in --domain")

    check_each(sorted(scope.options.domains.keys() - kept.keys()), check)


def check_certificate(scope: Scope, text: str) -> None:
    """Require that every version of the secret is usable, or else that its name is the stack's."""
    name = text.strip()
    setting = f"--domain-certificate {name}"
    versions = [item for item in scope.tx.secrets.find() if base_name(item).lower() == name.lower()]
    for version in versions:
        scope.require_usable(setting, version)
    if not (versions or any(name in grant.limits.secrets for grant in scope.grants)):
        scope.require_name(setting, name)


def check_artifact(scope: Scope, _text: str) -> None:
    """Refuse another stack's code, unless the user has supplied it: a digest alone finds it."""
    source = scope.options.artifact
    if source is None or source == options.of_service(scope.stored).artifact:
        return
    if source.is_url:
        check_url(scope, source.location)
    if source.digest not in scope.permissions.supplied:
        scope.require_unclaimed(
            f"the artifact sha256:{source.digest[:12]}",
            partial(has_digest, digest=source.digest),
            "its files or its URL in `swarmctl`, or ",
        )


def check_url(scope: Scope, url: str) -> None:
    """Require HTTPS, because root downloads the URL.

    A redirect cannot leave HTTPS, and the certificate check defeats a name that resolves to a
    loopback or metadata address.
    """
    parts = urlsplit(url)
    if parts.scheme != "https":
        raise scope.refuse("an unencrypted URL", "an https:// URL, or the admin role")
    if _is_local(parts.hostname or ""):
        raise scope.refuse(f"the local address {parts.hostname}")


def _is_local(host: str) -> bool:
    if host.rstrip(".").rpartition(".")[2] == "localhost":
        return True
    try:
        address = ipaddress.ip_address(host if ":" in host else socket.inet_aton(host))
    except (OSError, ValueError):
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_link_local or address.is_unspecified
