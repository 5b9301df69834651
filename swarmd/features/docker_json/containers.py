"""Field tables for ContainerSpec, which describes a task's container or host process."""

import json
from typing import Any, Final

from swarmd.errors import InvalidArgumentError
from swarmd.features.docker_json.enums import (
    APPARMOR_MODES,
    ISOLATIONS,
    MOUNT_TYPES,
    PROPAGATIONS,
    SECCOMP_MODES,
)
from swarmd.features.docker_json.field_codecs import (
    BASE64,
    BOOL,
    DURATION,
    INTEGER,
    OPTIONAL_BOOL,
    STRING,
    STRING_MAP,
    STRINGS,
    EnumName,
    Object,
    Objects,
)
from swarmd.features.docker_json.shared_types import DRIVER
from swarmd.features.docker_json.tables import Field, Location, Table, lowercase_keys


class _TmpfsOptions:
    """A list of [name] or [name, value] options, stored in the message as a JSON string."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        text = getattr(message, name)
        try:
            return json.loads(text) if text else None
        except ValueError:  # another client may have stored a different format
            return None

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        if not isinstance(data, list):
            raise location.type_error(data, "[][]string")
        setattr(message, name, json.dumps(data))


class _Configs(Objects):
    """A list of config references, each with either a file target or a runtime target."""

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        for reference in data if isinstance(data, list) else ():
            values = lowercase_keys(reference)
            targets = [kind for kind in ("file", "runtime") if values.get(kind) is not None]
            if not targets:
                raise _invalid("Config", "either File or Runtime should be set")
            if len(targets) > 1:
                raise _invalid("Config", "cannot specify both File and Runtime")
        super().decode(message, name, data, location)


class _Credentials(Object):
    """A credential spec, which must have exactly one source."""

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        sources = [
            f'"{source}"'
            for source in ("config", "file", "registry")
            if lowercase_keys(data).get(source)
        ]
        if not sources:
            reason = 'must either provide "file", "registry", or "config" for credential spec'
            raise _invalid("CredentialSpec", reason)
        if len(sources) > 1:
            *others, last = sources
            conjunction = ", and " if len(others) > 1 else " and "
            conflict = ", ".join(others) + conjunction + last
            raise _invalid("CredentialSpec", f"cannot specify both {conflict} credential specs")
        super().decode(message, name, data, location)


def _invalid(field: str, reason: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"invalid {field}: {reason}")


_BIND: Final[Table] = (
    Field("Propagation", "propagation", EnumName(PROPAGATIONS)),
    Field("NonRecursive", "nonrecursive", BOOL, hidden=True),
    Field("CreateMountpoint", "createmountpoint", BOOL, hidden=True),
    Field("ReadOnlyNonRecursive", "readonlynonrecursive", BOOL, hidden=True),
    Field("ReadOnlyForceRecursive", "readonlyforcerecursive", BOOL, hidden=True),
)
_VOLUME: Final[Table] = (
    Field("NoCopy", "nocopy", BOOL),
    Field("Labels", "labels", STRING_MAP),
    Field("DriverConfig", "driver_config", Object(DRIVER)),
    Field("Subpath", "subpath", STRING),
)
_TMPFS: Final[Table] = (
    Field("SizeBytes", "size_bytes", INTEGER),
    Field("Mode", "mode", INTEGER),
    Field("Options", "options", _TmpfsOptions(), hidden=True),
)
_MOUNT: Final[Table] = (
    Field("Type", "type", EnumName(MOUNT_TYPES)),
    Field("Source", "source", STRING),
    Field("Target", "target", STRING),
    Field("ReadOnly", "readonly", BOOL),
    Field("BindOptions", "bind_options", Object(_BIND)),
    Field("VolumeOptions", "volume_options", Object(_VOLUME)),
    Field("TmpfsOptions", "tmpfs_options", Object(_TMPFS)),
)
_HEALTH: Final[Table] = (
    Field("Test", "test", STRINGS),
    Field("Interval", "interval", DURATION),
    Field("Timeout", "timeout", DURATION),
    Field("Retries", "retries", INTEGER),
    Field("StartPeriod", "start_period", DURATION),
    Field("StartInterval", "start_interval", DURATION),
)
_DNS: Final[Table] = (
    Field("Nameservers", "nameservers", STRINGS),
    Field("Search", "search", STRINGS),
    Field("Options", "options", STRINGS),
)
_FILE: Final[Table] = (
    Field("Name", "name", STRING, always=True),
    Field("UID", "uid", STRING, always=True),
    Field("GID", "gid", STRING, always=True),
    Field("Mode", "mode", INTEGER, always=True),
)
_SECRET: Final[Table] = (
    Field("File", "file", Object(_FILE, expand=True, null=True)),
    Field("SecretID", "secret_id", STRING, always=True),
    Field("SecretName", "secret_name", STRING, always=True),
)
_CONFIG: Final[Table] = (
    Field("File", "file", Object(_FILE, expand=True)),
    Field("Runtime", "runtime", Object(()), hidden=True),
    Field("ConfigID", "config_id", STRING, always=True),
    Field("ConfigName", "config_name", STRING, always=True),
)
_CREDENTIAL_SPEC: Final[Table] = (
    Field("Config", "config", STRING, always=True),
    Field("File", "file", STRING, always=True),
    Field("Registry", "registry", STRING, always=True),
)
_SELINUX: Final[Table] = (
    Field("Disable", "disable", BOOL, always=True),
    Field("User", "user", STRING, always=True),
    Field("Role", "role", STRING, always=True),
    Field("Type", "type", STRING, always=True),
    Field("Level", "level", STRING, always=True),
)
_SECCOMP: Final[Table] = (
    Field("Mode", "mode", EnumName(SECCOMP_MODES)),
    Field("Profile", "profile", BASE64),
)
_APPARMOR: Final[Table] = (Field("Mode", "mode", EnumName(APPARMOR_MODES)),)
_PRIVILEGES: Final[Table] = (
    Field("CredentialSpec", "credential_spec", _Credentials(_CREDENTIAL_SPEC, null=True)),
    Field("SELinuxContext", "selinux_context", Object(_SELINUX, null=True)),
    Field("Seccomp", "seccomp", Object(_SECCOMP)),
    Field("AppArmor", "apparmor", Object(_APPARMOR)),
    Field("NoNewPrivileges", "no_new_privileges", BOOL),
)
_ULIMIT: Final[Table] = (
    Field("Name", "name", STRING, always=True),
    Field("Soft", "soft", INTEGER, always=True),
    Field("Hard", "hard", INTEGER, always=True),
)
CONTAINER: Final[Table] = (
    Field("Image", "image", STRING),
    Field("Labels", "labels", STRING_MAP),
    Field("Command", "command", STRINGS),
    Field("Args", "args", STRINGS),
    Field("Hostname", "hostname", STRING),
    Field("Env", "env", STRINGS),
    Field("Dir", "dir", STRING),
    Field("User", "user", STRING),
    Field("Groups", "groups", STRINGS),
    Field("Init", "init", OPTIONAL_BOOL),
    Field("StopSignal", "stop_signal", STRING),
    Field("StopGracePeriod", "stop_grace_period", DURATION, always=True),
    Field("TTY", "tty", BOOL),
    Field("OpenStdin", "open_stdin", BOOL),
    Field("ReadOnly", "read_only", BOOL),
    Field("Mounts", "mounts", Objects(_MOUNT)),
    Field("Healthcheck", "healthcheck", Object(_HEALTH)),
    Field("Hosts", "hosts", STRINGS),
    Field("DNSConfig", "dns_config", Object(_DNS, expand=True)),
    Field("Secrets", "secrets", Objects(_SECRET)),
    Field("Configs", "configs", _Configs(_CONFIG)),
    Field("Isolation", "isolation", EnumName(ISOLATIONS)),
    Field("Sysctls", "sysctls", STRING_MAP),
    Field("CapabilityAdd", "capability_add", STRINGS),
    Field("CapabilityDrop", "capability_drop", STRINGS),
    Field("Ulimits", "ulimits", Objects(_ULIMIT)),
    Field("OomScoreAdj", "oom_score_adj", INTEGER),
    Field("Privileges", "privileges", Object(_PRIVILEGES), hidden=True),
)
