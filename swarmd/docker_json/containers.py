"""ContainerSpec: how a task's container is to be, or its process."""

import json
from typing import Any, Final

from swarmd.docker_json.kinds import (
    DATA,
    DURATION,
    FLAG,
    MAYBE_FLAG,
    NUMBER,
    PAIRS,
    TEXT,
    TEXTS,
    Object,
    Objects,
    Word,
)
from swarmd.docker_json.pieces import DRIVER
from swarmd.docker_json.tables import Field, Place, Table, lowered
from swarmd.docker_json.words import (
    APPARMOR_MODES,
    ISOLATIONS,
    MOUNT_TYPES,
    PROPAGATIONS,
    SECCOMP_MODES,
)
from swarmd.errors import InvalidArgumentError


class _TmpfsOptions:
    """Lists of a word, or of a word and its value; the message has them as JSON."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        text = getattr(holder, name)
        try:
            return json.loads(text) if text else None
        except ValueError:  # as some other client wrote it
            return None

    def read(self, holder: Any, name: str, given: Any, place: Place) -> None:
        if not isinstance(given, list):
            raise place.refuse(given, "[][]string")
        setattr(holder, name, json.dumps(given))


class _Configs(Objects):
    """References to configs, each as a file or for the runtime."""

    def read(self, holder: Any, name: str, given: Any, place: Place) -> None:
        for one in given if isinstance(given, list) else ():
            values = lowered(one)
            targets = [kind for kind in ("file", "runtime") if values.get(kind) is not None]
            if not targets:
                raise _refused("Config", "either File or Runtime should be set")
            if len(targets) > 1:
                raise _refused("Config", "cannot specify both File and Runtime")
        super().read(holder, name, given, place)


class _Credentials(Object):
    """One way to a credential spec."""

    def read(self, holder: Any, name: str, given: Any, place: Place) -> None:
        found = [f'"{one}"' for one in ("config", "file", "registry") if lowered(given).get(one)]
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
    Field("Propagation", "propagation", Word(PROPAGATIONS)),
    Field("NonRecursive", "nonrecursive", FLAG, hidden=True),
    Field("CreateMountpoint", "createmountpoint", FLAG, hidden=True),
    Field("ReadOnlyNonRecursive", "readonlynonrecursive", FLAG, hidden=True),
    Field("ReadOnlyForceRecursive", "readonlyforcerecursive", FLAG, hidden=True),
)
_VOLUME: Final[Table] = (
    Field("NoCopy", "nocopy", FLAG),
    Field("Labels", "labels", PAIRS),
    Field("DriverConfig", "driver_config", Object(DRIVER)),
    Field("Subpath", "subpath", TEXT),
)
_TMPFS: Final[Table] = (
    Field("SizeBytes", "size_bytes", NUMBER),
    Field("Mode", "mode", NUMBER),
    Field("Options", "options", _TmpfsOptions(), hidden=True),
)
_MOUNT: Final[Table] = (
    Field("Type", "type", Word(MOUNT_TYPES)),
    Field("Source", "source", TEXT),
    Field("Target", "target", TEXT),
    Field("ReadOnly", "readonly", FLAG),
    Field("BindOptions", "bind_options", Object(_BIND)),
    Field("VolumeOptions", "volume_options", Object(_VOLUME)),
    Field("TmpfsOptions", "tmpfs_options", Object(_TMPFS)),
)
_HEALTH: Final[Table] = (
    Field("Test", "test", TEXTS),
    Field("Interval", "interval", DURATION),
    Field("Timeout", "timeout", DURATION),
    Field("Retries", "retries", NUMBER),
    Field("StartPeriod", "start_period", DURATION),
    Field("StartInterval", "start_interval", DURATION),
)
_DNS: Final[Table] = (
    Field("Nameservers", "nameservers", TEXTS),
    Field("Search", "search", TEXTS),
    Field("Options", "options", TEXTS),
)
_FILE: Final[Table] = (
    Field("Name", "name", TEXT, kept=True),
    Field("UID", "uid", TEXT, kept=True),
    Field("GID", "gid", TEXT, kept=True),
    Field("Mode", "mode", NUMBER, kept=True),
)
_SECRET: Final[Table] = (
    Field("File", "file", Object(_FILE, filled=True, null=True)),
    Field("SecretID", "secret_id", TEXT, kept=True),
    Field("SecretName", "secret_name", TEXT, kept=True),
)
_CONFIG: Final[Table] = (
    Field("File", "file", Object(_FILE, filled=True)),
    Field("Runtime", "runtime", Object(()), hidden=True),
    Field("ConfigID", "config_id", TEXT, kept=True),
    Field("ConfigName", "config_name", TEXT, kept=True),
)
_CREDENTIAL_SPEC: Final[Table] = (
    Field("Config", "config", TEXT, kept=True),
    Field("File", "file", TEXT, kept=True),
    Field("Registry", "registry", TEXT, kept=True),
)
_SELINUX: Final[Table] = (
    Field("Disable", "disable", FLAG, kept=True),
    Field("User", "user", TEXT, kept=True),
    Field("Role", "role", TEXT, kept=True),
    Field("Type", "type", TEXT, kept=True),
    Field("Level", "level", TEXT, kept=True),
)
_SECCOMP: Final[Table] = (
    Field("Mode", "mode", Word(SECCOMP_MODES)),
    Field("Profile", "profile", DATA),
)
_APPARMOR: Final[Table] = (Field("Mode", "mode", Word(APPARMOR_MODES)),)
_PRIVILEGES: Final[Table] = (
    Field("CredentialSpec", "credential_spec", _Credentials(_CREDENTIAL_SPEC, null=True)),
    Field("SELinuxContext", "selinux_context", Object(_SELINUX, null=True)),
    Field("Seccomp", "seccomp", Object(_SECCOMP)),
    Field("AppArmor", "apparmor", Object(_APPARMOR)),
    Field("NoNewPrivileges", "no_new_privileges", FLAG),
)
_ULIMIT: Final[Table] = (
    Field("Name", "name", TEXT, kept=True),
    Field("Soft", "soft", NUMBER, kept=True),
    Field("Hard", "hard", NUMBER, kept=True),
)
CONTAINER: Final[Table] = (
    Field("Image", "image", TEXT),
    Field("Labels", "labels", PAIRS),
    Field("Command", "command", TEXTS),
    Field("Args", "args", TEXTS),
    Field("Hostname", "hostname", TEXT),
    Field("Env", "env", TEXTS),
    Field("Dir", "dir", TEXT),
    Field("User", "user", TEXT),
    Field("Groups", "groups", TEXTS),
    Field("Init", "init", MAYBE_FLAG),
    Field("StopSignal", "stop_signal", TEXT),
    Field("StopGracePeriod", "stop_grace_period", DURATION, kept=True),
    Field("TTY", "tty", FLAG),
    Field("OpenStdin", "open_stdin", FLAG),
    Field("ReadOnly", "read_only", FLAG),
    Field("Mounts", "mounts", Objects(_MOUNT)),
    Field("Healthcheck", "healthcheck", Object(_HEALTH)),
    Field("Hosts", "hosts", TEXTS),
    Field("DNSConfig", "dns_config", Object(_DNS, filled=True)),
    Field("Secrets", "secrets", Objects(_SECRET)),
    Field("Configs", "configs", _Configs(_CONFIG)),
    Field("Isolation", "isolation", Word(ISOLATIONS)),
    Field("Sysctls", "sysctls", PAIRS),
    Field("CapabilityAdd", "capability_add", TEXTS),
    Field("CapabilityDrop", "capability_drop", TEXTS),
    Field("Ulimits", "ulimits", Objects(_ULIMIT)),
    Field("OomScoreAdj", "oom_score_adj", NUMBER),
    Field("Privileges", "privileges", Object(_PRIVILEGES), hidden=True),
)
