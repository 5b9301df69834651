"""What a deployer may set: the classification of every spec field, option and reserved label.

Anything that is missing here is refused. Before you allow a field, read how the agent uses it as
root. The fields of a message are checked even if the field that contains it is allowed.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet

from swarmd.rules import labels
from swarmd.rules.settings import options
from workers.manager.control.access import paths, ports, rules
from workers.manager.control.access.permissions import check_all, check_each
from workers.manager.control.access.scope import Scope

_RESERVED_PREFIXES: Final = (options.PREFIX, "com.docker.")


@dataclass(frozen=True, slots=True)
class AdminOnly:
    """The rule for a field that must be empty."""

    setting: str = ""
    """What users call the field, if that differs from its name."""


Rule = AdminOnly | Callable[[Scope, Any], None]


def allow(_scope: Scope, _value: object) -> None:
    """Accept any value."""


def _allowed(names: str) -> dict[str, Rule]:
    return dict.fromkeys(names.split(), allow)


def _admin_only(names: str) -> dict[str, Rule]:
    return dict.fromkeys(names.split(), AdminOnly())


def check_labels(scope: Scope, texts: Mapping[str, str]) -> None:
    """Check the labels that swarmd or Docker interprets, wherever they are stored."""
    check_each(sorted(texts), lambda label: _check_label(scope, label, texts[label]))


def _check_label(scope: Scope, label: str, text: str) -> None:
    if option := options.BY_LABEL.get(label):
        if text:
            _apply(scope, OPTIONS.get(option.name), option.flag, text)
    elif label in LABELS or label.startswith(_RESERVED_PREFIXES):
        _apply(scope, LABELS.get(label), f"the label {label}", text)


FIELDS: Final[Mapping[str, Mapping[str, Rule]]] = {
    # Services
    "ServiceSpec": _allowed(
        "annotations task replicated global replicated_job global_job update rollback endpoint"
    )
    | {"networks": rules.check_aliases},
    "Annotations": {
        "name": allow,  # `specs` checks the names of new objects
        "labels": check_labels,
        "indices": AdminOnly(),
    },
    "ReplicatedService": _allowed("replicas"),
    "GlobalService": {},
    "ReplicatedJob": _allowed("max_concurrent total_completions"),
    "GlobalJob": {},
    "UpdateConfig": _allowed("parallelism delay failure_action monitor max_failure_ratio order"),
    "EndpointSpec": {"mode": allow, "ports": ports.check_ports},
    "PortConfig": _allowed("name protocol target_port published_port publish_mode"),
    "NetworkAttachmentConfig": {
        "target": rules.check_attachment,
        "aliases": allow,  # `check_aliases` checks them with their network
        "addresses": AdminOnly("a fixed address"),
        "driver_attachment_opts": AdminOnly("driver options for a network"),
    },
    "TaskSpec": {
        **_allowed("resources restart placement force_update"),
        "networks": rules.check_aliases,
        "container": allow,  # `specs` applies `check_confined`, even if the field is unset
        "log_driver": rules.check_log_driver,
        # A resource reference sends any secret or config to the task's node.
        **_admin_only("attachment generic resource_references"),
    },
    "ResourceRequirements": _allowed("limits reservations swap_bytes memory_swappiness"),
    "Resources": _allowed("nano_cpus memory_bytes generic"),
    "GenericResource": _allowed("named_resource_spec discrete_resource_spec"),
    "NamedGenericResource": _allowed("kind value"),
    "DiscreteGenericResource": _allowed("kind value"),
    "RestartPolicy": _allowed("condition delay max_attempts window"),
    "Placement": _allowed("constraints preferences platforms max_replicas"),
    "PlacementPreference": _allowed("spread"),
    "SpreadOver": _allowed("spread_descriptor"),
    "Platform": _allowed("architecture os"),
    "ContainerSpec": {
        # These take effect only inside the confinement, after the switch to the task's user.
        **_allowed("image command args env dir healthcheck tty open_stdin init read_only"),
        **_allowed("hostname hosts dns_config stop_signal stop_grace_period pull_options"),
        **_allowed("privileges isolation capability_drop pidsLimit"),
        "user": rules.check_user,
        "labels": check_labels,
        "mounts": rules.check_mounts,
        "secrets": rules.check_secrets,
        "configs": rules.check_configs,
        "ulimits": rules.check_ulimits,
        "oom_score_adj": rules.check_oom_score,
        "groups": AdminOnly("--group"),
        "capability_add": AdminOnly("--cap-add"),
        "sysctls": AdminOnly("--sysctl"),
    },
    "Ulimit": _allowed("name soft hard"),
    "DNSConfig": _allowed("nameservers search options"),
    "PullOptions": _allowed("registry_auth"),
    "HealthConfig": _allowed("test interval timeout retries start_period start_interval"),
    "Privileges": {
        "no_new_privileges": allow,
        **_admin_only("credential_spec selinux_context seccomp apparmor"),
    },
    "Mount": {
        **_allowed("type source target readonly consistency volume_options tmpfs_options"),
        "bind_options": AdminOnly(),
    },
    "VolumeOptions": {
        **_allowed("nocopy subpath"),
        "labels": check_labels,
        "driver_config": rules.check_volume_driver,
    },
    "TmpfsOptions": _allowed("size_bytes mode options"),
    "SecretReference": _allowed("secret_id secret_name file"),
    "ConfigReference": _allowed("config_id config_name file runtime"),
    "RuntimeTarget": {},
    "FileTarget": {**_allowed("name uid gid"), "mode": rules.check_file_mode},
    # Secrets and configs
    "SecretSpec": {
        **_allowed("annotations data"),
        "templating": rules.check_template_driver,
        "driver": AdminOnly("a secret driver"),
    },
    "ConfigSpec": {**_allowed("annotations data"), "templating": rules.check_template_driver},
    # Networks
    "NetworkSpec": {
        **_allowed("annotations ipv6_enabled internal attachable ipam"),
        "driver_config": rules.check_network_driver,
        "ingress": AdminOnly("--ingress"),
        "network": AdminOnly("--config-from"),
    },
    "IPAMOptions": {"driver": rules.check_ipam_driver, "configs": allow},
    # A chosen subnet takes precedence over the routes of the nodes.
    "IPAMConfig": {"family": allow, **_admin_only("subnet range gateway reserved")},
    # exec and cp
    "ExecRequest": {
        **_allowed("task_id command download_path upload_path directory env"),
        **_allowed("stdin terminal detach on_behalf_of"),
        "user": rules.check_user,
    },
    "TerminalSize": _allowed("rows columns"),
    # Values
    "Driver": _allowed("name options"),  # each field of this type has a check
    "Duration": _allowed("seconds nanos"),
    "BoolValue": _allowed("value"),
    "Int64Value": _allowed("value"),
}
"""The rule for each field, by the name of its message."""

OPTIONS: Final[Mapping[str, Rule]] = {
    **_allowed("pin auto_rebalance drain_timeout node_loss node_loss_delay node_loss_lease"),
    **_allowed("restart_max_delay restart_memory breaker reload_signal stop_delay"),
    **_allowed("run_at_boot min_uptime skip_on_rollback keep_volumes artifact_read_only"),
    # A built-in check connects only to a socket of the task itself.
    **_allowed("health_http health_host health_tcp health_action watchdog"),
    **_allowed("log_retention log_retention_size listen prefer_local auto_port"),
    **_allowed("umask exit_codes stop_as_group notify notify_timeout wait_for_children"),
    **_allowed("sandbox hidden_path private_tmp private_devices private_network"),
    **_allowed("shared_data artifact_secret"),  # the secret must also be one of the service's
    **dict.fromkeys(("data_directory", "data_name", "data_from"), rules.check_data),
    **_allowed("secret_env secret_env_file"),  # they select among the service's own references
    "artifact_writable": allow,  # the paths are relative, and stay inside the task's release
    # These commands run in the task's sandbox. Sandboxes share a build only within a stack.
    **_allowed("reload_command stop_command"),
    **_allowed("artifact_setup artifact_setup_env artifact_setup_secrets artifact_setup_cpus"),
    **_allowed("artifact_setup_memory artifact_setup_timeout schedule_on_failure"),
    **_allowed("schedule schedule_timezone schedule_overlap schedule_missed schedule_timeout"),
    **_allowed("schedule_keep schedule_paused"),
    "artifact": rules.check_artifact,
    "depends_on": rules.check_dependencies,
    "isolate": rules.check_isolate,
    "nice": rules.check_nice,
    "host_port": ports.check_host_ports,
    "read_only_path": paths.check_read_only,
    "writable_path": paths.check_writable,
    "socket": rules.check_sockets,
    "socket_owner": rules.check_socket_owner,
    **_allowed("socket_mode socket_stdin"),
    "domains": rules.check_domains,
    "domain_certificate": rules.check_certificate,
    **_allowed("domain_port domain_ca domain_affinity"),  # `ports` checks the resulting port
    # Root reads, exposes or changes the owner of the paths in these.
    **_admin_only("node_env_file docker_socket"),
    **_admin_only("runtime_directory runtime_directory_mode state_directory state_directory_mode"),
    **_admin_only("logs_directory logs_directory_mode cache_directory cache_directory_mode"),
}
"""The rule for each service option, by its name."""

LABELS: Final[Mapping[str, Rule]] = {
    labels.STACK: rules.check_stack_label,
    labels.STACK_IMAGE: allow,
    labels.KEPT_DEFAULTS: allow,  # a deployer's spec has its own user, and the others only restrict
    labels.STOPPED: allow,
    labels.STARTED_BY: allow,  # it prevents mistakes, and grants nothing
    labels.ENV_FILE_NAMES: allow,
    labels.OMITTED_FILES: allow,  # it only leaves files out of the next upload
    labels.RELEASE_LINK: allow,
    labels.FILES_NODE: allow,  # constraints take precedence
    labels.IMAGE_ID: allow,  # a deployer may run any image
    labels.IMAGE_TAG: allow,
    labels.REPLACED_IMAGES: allow,
    labels.CRONJOB: allow,
    labels.VERSION_OF: allow,  # `specs` checks it with the name
    labels.ONE_OFF: AdminOnly(),
}
"""The rule for each label that is not an option."""


def check(scope: Scope, message: Message) -> None:
    """Raise one RefusedError for all fields that a deployer may not set to their values."""
    kind = message.DESCRIPTOR.name
    if len(UnknownFieldSet(message)):
        raise scope.refuse(f"an unknown field in {kind}")
    check_each(message.ListFields(), lambda item: _check_field(scope, kind, *item))


def _check_field(scope: Scope, kind: str, field: FieldDescriptor, value: Any) -> None:
    rule = FIELDS.get(kind, {}).get(field.name)
    if isinstance(value, Message) and not value.ByteSize():
        return  # Docker clients send empty messages
    if field.enum_type and value not in field.enum_type.values_by_number:
        raise scope.refuse(f"an unknown value of {kind}.{field.name}")
    children = _children(field, value) if callable(rule) else []
    check_all(
        *(partial(check, scope, child) for child in children),
        partial(_apply, scope, rule, field.name, value),
    )


def _children(field: FieldDescriptor, value: Any) -> list[Message]:
    if field.message_type is None or isinstance(value, Mapping):
        return []
    return [value] if isinstance(value, Message) else list(value)


def _apply(scope: Scope, rule: Rule | None, name: str, value: object) -> None:
    if rule is None or isinstance(rule, AdminOnly):
        raise scope.refuse((rule and rule.setting) or name)
    rule(scope, value)
