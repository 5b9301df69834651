"""ContainerSpec: how a task's container is to be, or its process."""

import json
from typing import Any, Final

from swarmd.docker_json.enums import (
    APPARMOR_MODES,
    ISOLATIONS,
    MOUNT_TYPES,
    PROPAGATIONS,
    SECCOMP_MODES,
)
from swarmd.docker_json.field_codecs import (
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
from swarmd.docker_json.shared_types import DRIVER
from swarmd.docker_json.tables import Field, Location, Table, lowercase_keys
from swarmd.errors import InvalidArgumentError


class _TmpfsOptions:
    """Lists of a word, or of a word and its value; the message has them as JSON."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        text = getattr(holder, name)
        try:
            return json.loads(text) if text else None
        except ValueError:  # as some other client wrote it
            return None

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        if not isinstance(given, list):
            raise place.type_error(given, "[][]string")
        setattr(holder, name, json.dumps(given))


class _Configs(Objects):
    """References to configs, each as a file or for the runtime."""

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        for one in given if isinstance(given, list) else ():
            values = lowercase_keys(one)
            targets = [kind for kind in ("file", "runtime") if values.get(kind) is not None]
            if not targets:
                raise _refused("Config", "either File or Runtime should be set")
            if len(targets) > 1:
                raise _refused("Config", "cannot specify both File and Runtime")
        super().read(holder, name, given, place)


class _Credentials(Object):
    """One way to a credential spec."""

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        found = [
            f'"{one}"' for one in ("config", "file", "registry") if lowercase_keys(given).get(one)
        ]
        if not found:
            ways = 'must either provide "file", "registry", or "config" for credential spec'
            raise _refused("CredentialSpec", ways)
        if len(found) > 1:
            both = f"{', '.join(found[:-1])}{',' * (len(found) > 2)} and {found[-1]}"  # noqa: PLR2004
            raise _refused("CredentialSpec", f"cannot specify both {both} credential specs")
        super().read(holder, name, given, place)


def _refused(what: str, why: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"invalid {what}: {why}")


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
    Field("Name", "name", STRING, kept=True),
    Field("UID", "uid", STRING, kept=True),
    Field("GID", "gid", STRING, kept=True),
    Field("Mode", "mode", INTEGER, kept=True),
)
_SECRET: Final[Table] = (
    Field("File", "file", Object(_FILE, filled=True, null=True)),
    Field("SecretID", "secret_id", STRING, kept=True),
    Field("SecretName", "secret_name", STRING, kept=True),
)
_CONFIG: Final[Table] = (
    Field("File", "file", Object(_FILE, filled=True)),
    Field("Runtime", "runtime", Object(()), hidden=True),
    Field("ConfigID", "config_id", STRING, kept=True),
    Field("ConfigName", "config_name", STRING, kept=True),
)
_CREDENTIAL_SPEC: Final[Table] = (
    Field("Config", "config", STRING, kept=True),
    Field("File", "file", STRING, kept=True),
    Field("Registry", "registry", STRING, kept=True),
)
_SELINUX: Final[Table] = (
    Field("Disable", "disable", BOOL, kept=True),
    Field("User", "user", STRING, kept=True),
    Field("Role", "role", STRING, kept=True),
    Field("Type", "type", STRING, kept=True),
    Field("Level", "level", STRING, kept=True),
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
    Field("Name", "name", STRING, kept=True),
    Field("Soft", "soft", INTEGER, kept=True),
    Field("Hard", "hard", INTEGER, kept=True),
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
    Field("StopGracePeriod", "stop_grace_period", DURATION, kept=True),
    Field("TTY", "tty", BOOL),
    Field("OpenStdin", "open_stdin", BOOL),
    Field("ReadOnly", "read_only", BOOL),
    Field("Mounts", "mounts", Objects(_MOUNT)),
    Field("Healthcheck", "healthcheck", Object(_HEALTH)),
    Field("Hosts", "hosts", STRINGS),
    Field("DNSConfig", "dns_config", Object(_DNS, filled=True)),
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
