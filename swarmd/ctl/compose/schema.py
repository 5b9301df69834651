"""The schema of version 3 Compose files.

Every key is listed as supported, ignored with a warning, or rejected with a suggested alternative.
`FILE` validates a whole file and returns its canonical form.
"""

from collections.abc import Mapping
from typing import Any, Final

from swarmd.ctl.compose import service_options, short_syntax
from swarmd.ctl.compose.dependencies import CONDITIONS
from swarmd.ctl.compose.errors import ComposeError, KeyPath
from swarmd.ctl.compose.validators import (
    Boolean,
    Converted,
    Duration,
    Fields,
    Integer,
    ListOf,
    MapOf,
    Number,
    OneOf,
    Pairs,
    Size,
    Text,
    Validator,
)

VERSIONS: Final = ("3", *(f"3.{minor}" for minor in range(14)))
_NAME_PATTERN: Final = r"[a-zA-Z0-9._-]+"
_INT32_MAX: Final = (1 << 31) - 1
_MAX_MODE: Final = 0o7777
_MAX_PORT: Final = short_syntax.MAX_PORT

_TEXTS: Final = ListOf(Text())
_TEXT_OR_TEXTS: Final = ListOf(Text(), single=True)
_COMMAND: Final = OneOf({str: Text(), list: _TEXTS})  # a string is split after the merge
_CPUS: Final = Converted(
    OneOf({str: Text(), int: Integer(), float: Number()}), short_syntax.parse_cpus
)

_UPDATE: Final = Fields(
    {
        "parallelism": Integer(),
        "delay": Duration(),
        "failure_action": Text(("pause", "continue", "rollback")),
        "monitor": Duration(),
        "max_failure_ratio": Number(),
        "order": Text(("stop-first", "start-first")),
    }
)
_GENERIC: Final = Fields(
    {
        "discrete_resource_spec": Fields(
            {"kind": Text(), "value": Integer()}, required=("kind", "value")
        )
    },
    required=("discrete_resource_spec",),
)
_DEPLOY: Final = Fields(
    {
        "mode": Text(("replicated", "global", "replicated-job", "global-job")),
        "endpoint_mode": Text(("vip", "dnsrr"), ignore_case=True),
        "replicas": Integer(),
        "labels": service_options.Labels(),
        "update_config": _UPDATE,
        "rollback_config": _UPDATE,
        "resources": Fields(
            {
                "limits": Fields({"cpus": _CPUS, "memory": Size(), "pids": Integer()}),
                "reservations": Fields(
                    {"cpus": _CPUS, "memory": Size(), "generic_resources": ListOf(_GENERIC)},
                    ignored=frozenset({"devices"}),
                ),
            }
        ),
        "restart_policy": Fields(
            {
                "condition": Text(("none", "on-failure", "any")),
                "delay": Duration(),
                "max_attempts": Integer(),
                "window": Duration(),
            }
        ),
        "placement": Fields(
            {
                "constraints": _TEXTS,
                "preferences": ListOf(Fields({"spread": Text()}, required=("spread",))),
                "max_replicas_per_node": Integer(),
            }
        ),
    },
    nullable=True,
)

_PORT: Final = Fields(
    {
        "target": Integer(1, _MAX_PORT),
        "published": Integer(0, _MAX_PORT),
        "protocol": Text(short_syntax.PROTOCOLS, ignore_case=True),
        "mode": Text(("ingress", "host")),
        "host_ip": Text(),
    },
    ignored=frozenset({"app_protocol", "name"}),
    required=("target",),
)
_MOUNT: Final = Fields(
    {
        "type": Text(("volume", "bind", "tmpfs", "npipe", "cluster")),
        "source": Text(),
        "target": Text(),
        "read_only": Boolean(),
        "consistency": Text(short_syntax.CONSISTENCIES),
        "bind": Fields(
            {"propagation": Text(short_syntax.PROPAGATIONS), "create_host_path": Boolean()},
            ignored=frozenset({"recursive", "selinux"}),
        ),
        "volume": Fields({"nocopy": Boolean(), "subpath": Text()}, ignored=frozenset({"labels"})),
        "tmpfs": Fields({"size": Size(), "mode": Integer(0, _MAX_MODE)}),
    },
    ignored=frozenset({"image"}),
    required=("type", "target"),
    parse_short=short_syntax.parse_volume,
)
_ENV_FILE: Final = Fields(
    {"path": Text(), "required": Boolean(), "format": Text(("raw",))},
    required=("path",),
    parse_short=lambda text: {"path": text},
)
_EXTENDS: Final = Fields(
    {"service": Text(), "file": Text()},
    required=("service",),
    parse_short=lambda text: {"service": text},
)
_INCLUDE: Final = Fields(
    {"path": _TEXT_OR_TEXTS, "project_directory": Text(), "env_file": _TEXT_OR_TEXTS},
    required=("path",),
    parse_short=lambda text: {"path": text},
)
_REFERENCE: Final = Fields(
    {
        "source": Text(),
        "target": Text(),
        "uid": Text(),
        "gid": Text(),
        "mode": Integer(0, _MAX_MODE),
    },
    required=("source",),
    parse_short=short_syntax.parse_reference,
)
_ATTACHMENT: Final = Fields(
    {"aliases": _TEXTS, "driver_opts": Pairs()},
    ignored=frozenset(
        {
            "gw_priority",
            "interface_name",
            "ipv4_address",
            "ipv6_address",
            "link_local_ips",
            "mac_address",
            "priority",
        }
    ),
    nullable=True,
)
_ULIMIT: Final = Converted(
    OneOf(
        {
            int: Integer(-1),
            str: Integer(-1),
            dict: Fields({"soft": Integer(-1), "hard": Integer(-1)}, required=("soft", "hard")),
        }
    ),
    lambda limit: limit if isinstance(limit, dict) else {"soft": limit, "hard": limit},
)
_DEPENDS_ON: Final = OneOf(
    {
        list: Converted(ListOf(Text()), lambda names: {name: {} for name in names}),
        dict: MapOf(
            Fields({"condition": Text(CONDITIONS), "restart": Boolean(), "required": Boolean()}),
            ".*",  # accept any name, as the list syntax does
        ),
    }
)
_HEALTH: Final = Fields(
    {
        "disable": Boolean(),
        "interval": Duration(),
        "timeout": Duration(),
        "start_period": Duration(),
        "start_interval": Duration(),
        "retries": Integer(0, _INT32_MAX),
        "test": OneOf({str: Converted(Text(), lambda text: ["CMD-SHELL", text]), list: _TEXTS}),
    }
)

_SERVICE: Final = Fields(
    {
        "cap_add": _TEXTS,
        "cap_drop": _TEXTS,
        "command": _COMMAND,
        "configs": ListOf(_REFERENCE),
        "cpus": _CPUS,
        "credential_spec": Fields({"config": Text(), "file": Text(), "registry": Text()}),
        "depends_on": _DEPENDS_ON,
        "deploy": _DEPLOY,
        "dns": _TEXT_OR_TEXTS,
        "dns_opt": _TEXTS,
        "dns_search": _TEXT_OR_TEXTS,
        "entrypoint": _COMMAND,
        "env_file": ListOf(_ENV_FILE, single=True),
        "environment": Pairs(allow_unset=True),
        "extends": _EXTENDS,
        "extra_hosts": Converted(
            OneOf({list: _TEXTS, dict: MapOf(Text())}), short_syntax.parse_hosts
        ),
        "group_add": ListOf(OneOf({str: Text(), int: Converted(Integer(), str)})),
        "healthcheck": _HEALTH,
        "hostname": Text(),
        "image": Text(),
        "init": Boolean(),
        "isolation": Text(("default", "process", "hyperv"), ignore_case=True),
        "labels": service_options.Labels(),
        "logging": Fields({"driver": Text(), "options": Pairs()}),
        "mem_limit": Size(),
        "mem_reservation": Size(),
        "network_mode": Text(),
        "networks": OneOf(
            {
                list: Converted(
                    ListOf(Text(pattern=_NAME_PATTERN)), lambda names: {name: {} for name in names}
                ),
                dict: MapOf(_ATTACHMENT, _NAME_PATTERN),
            }
        ),
        "oom_score_adj": Integer(-1000, 1000),
        "pids_limit": Converted(Integer(-1), lambda limit: max(limit, 0)),  # both mean unlimited
        "ports": ListOf(_PORT, expand=short_syntax.parse_ports),
        "profiles": _TEXTS,
        "read_only": Boolean(),
        "restart": Text(),
        "scale": Integer(),
        "secrets": ListOf(_REFERENCE),
        "security_opt": _TEXTS,
        "stdin_open": Boolean(),
        "stop_grace_period": Duration(),
        "stop_signal": Text(),
        "sysctls": Pairs(),
        "tmpfs": _TEXT_OR_TEXTS,
        "tty": Boolean(),
        "ulimits": MapOf(_ULIMIT, "[a-z]+"),
        "user": Text(),
        "volumes": ListOf(_MOUNT),
        "working_dir": Text(),
        service_options.KEY: service_options.SCHEMA,
    },
    ignored=frozenset(
        {
            "annotations",
            "attach",
            "blkio_config",
            "build",
            "cgroup",
            "cgroup_parent",
            "cgroupns_mode",
            "container_name",
            "cpu_count",
            "cpu_percent",
            "cpu_period",
            "cpu_quota",
            "cpu_rt_period",
            "cpu_rt_runtime",
            "cpu_shares",
            "cpuset",
            "develop",
            "device_cgroup_rules",
            "devices",
            "domainname",
            "expose",
            "external_links",
            "gpus",
            "ipc",
            "label_file",
            "links",
            "mac_address",
            "mem_swappiness",
            "memswap_limit",
            "models",
            "oom_kill_disable",
            "pid",
            "platform",
            "post_start",
            "pre_start",
            "pre_stop",
            "privileged",
            "provider",
            "pull_policy",
            "pull_refresh_after",
            "runtime",
            "shm_size",
            "storage_opt",
            "use_api_socket",
            "userns_mode",
            "uts",
        }
    ),
    unsupported={
        "volume_driver": "define a volume under the top-level volumes, with its driver",
        "volumes_from": "define a volume under the top-level volumes, and use it in each service",
    },
)


_EXTERNAL: Final = OneOf({bool: Boolean(), str: Boolean(), dict: Fields({"name": Text()})})
_DRIVER: Final[Mapping[str, Validator]] = {
    "driver": Text(),
    "driver_opts": Pairs(),
    "labels": Pairs(),
}
_NETWORK: Final = Fields(
    {
        "name": Text(),
        "external": _EXTERNAL,
        "internal": Boolean(),
        "attachable": Boolean(),
        "ipam": Fields(
            {
                "driver": Text(),
                "config": ListOf(
                    Fields(
                        {"subnet": Text(), "gateway": Text(), "ip_range": Text()},
                        ignored=frozenset({"aux_addresses"}),
                    )
                ),
            },
            ignored=frozenset({"options"}),
        ),
        **_DRIVER,
    },
    ignored=frozenset({"enable_ipv4", "enable_ipv6"}),
    nullable=True,
)
_NAMED_VOLUME: Final = Fields(
    {"name": Text(), "external": _EXTERNAL, **_DRIVER},
    ignored=frozenset({"x-cluster-spec"}),
    nullable=True,
)
_CONFIG: Final = Fields(
    {
        "name": Text(),
        "external": _EXTERNAL,
        "file": Text(),
        "environment": Text(),
        "labels": Pairs(),
        "template_driver": Text(),
    }
)
_SECRET: Final = Fields({**_CONFIG.known, **_DRIVER})
_CONFIG_WITH_CONTENT: Final = Fields({**_CONFIG.known, "content": Text()})


def _normalize_external(definition: dict[str, Any]) -> dict[str, Any]:
    """Convert `external: {name: x}` to `external: true` with `name: x`."""
    external = definition.get("external")
    if not isinstance(external, dict):
        return definition
    if "name" in external and "name" in definition:
        raise ComposeError("external.name conflicts with name: remove external.name")
    return {**definition, "external": True, **external}


def _section(validator: Fields) -> MapOf:
    return MapOf(Converted(validator, _normalize_external), _NAME_PATTERN)


FILE: Final = Fields(
    {
        "name": Text(),
        "version": Text(VERSIONS),
        "include": ListOf(_INCLUDE),
        "services": MapOf(_SERVICE, _NAME_PATTERN),
        "networks": _section(_NETWORK),
        "volumes": _section(_NAMED_VOLUME),
        "secrets": _section(_SECRET),
        "configs": _section(_CONFIG_WITH_CONTENT),
        service_options.DEFAULTS_KEY: service_options.SCHEMA,
    },
    ignored=frozenset({"models"}),
)


def has_effect(key_path: KeyPath) -> bool:
    """Return whether a value is outside the ignored keys and the extensions of other programs."""
    if key_path[0] == "services":
        return key_path[2] in _SERVICE.known
    return key_path[0] in FILE.known
