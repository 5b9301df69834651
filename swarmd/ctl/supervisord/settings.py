"""What an admin's deployment fixes for the endpoint. `supervisorctl update` changes none of it.

The settings are a variable of the endpoint's service, so that they are stored, backed up and rolled
back with the stack. Each password is a secret of that service.
"""

import grp
import json
import os
import pwd
import re
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from swarmd import api
from swarmd.ctl.supervisord.predecessor import Predecessor
from swarmd.errors import FailedPreconditionError
from swarmd.rules import supervisor_programs
from swarmd.system.files.file_access import User, as_user
from swarmd.system.service_managers.endpoint_variables import ENDPOINT_VARIABLE

SERVICE: Final = supervisor_programs.ENDPOINT
PASSWORD_VARIABLE: Final = "SUPERVISOR_ENDPOINT_PASSWORD_{}"  # noqa: S105 - by server index
_FORMAT: Final = 1
_SESSION_VARIABLE: Final = re.compile(
    r"_|HOME|USER|LOGNAME|MAIL|SHELL|(OLD)?PWD|SHLVL|TERM|LS_COLORS|INVOCATION_ID|JOURNAL_STREAM"
    r"|NOTIFY_SOCKET|LISTEN_(PID|FD.*)|WATCHDOG_(PID|USEC)|SSH_(CLIENT|CONNECTION|TTY)|PIDFILE"
    r"|(SYSTEMD|MEMORY_PRESSURE|SUDO|XDG_SESSION|SWARMD)_.*|.*\W.*"
)


@dataclass(slots=True, kw_only=True)
class EndpointSettings:
    """The settings of one stack."""

    stack: str
    file: str
    node_id: str
    state_dir: str
    control_socket: str
    owner: str
    """The user whose rights the old supervisord had."""
    variables: dict[str, str] = field(repr=False)
    """The values of `%(ENV_NAME)s`."""
    inherited: list[str]
    """The variables that every program gets."""
    predecessor: Predecessor | None = None
    password_variables: dict[str, int] = field(default_factory=dict)
    """The variables that are stored only as a password, with the index of its server."""
    servers: list[dict[str, Any]] = field(default_factory=list)
    """Supervisor's server configurations, without their passwords."""
    has_api: bool = True
    """Whether the file enables the `supervisor` namespace."""
    daemon: dict[str, Any] = field(default_factory=dict)
    """The options of [supervisord], such as its log and PID file."""
    log_directory: str = ""
    """The directory of the AUTO logs."""
    ulimits: dict[str, Any] = field(default_factory=dict)
    listeners: str = ""
    """A digest of the event listeners and the unit, so that deploying a change restarts them."""

    @property
    def directory(self) -> str:
        """The directory against which relative paths are resolved."""
        return self.predecessor.directory if self.predecessor else str(Path(self.file).parent)

    @property
    def url(self) -> str:
        """The value of SUPERVISOR_SERVER_URL, or "" without a server."""
        urls = map(server_url, sorted(self.servers, key=lambda server: "file" not in server))
        return next(urls, "")

    def has_file(self, path: Path) -> bool:
        return Path(self.file).resolve() == path.resolve()

    def as_owner(self) -> AbstractContextManager[None]:
        """Limit this thread to the owner's file permissions. These blocks must not be nested."""
        return as_user(find_user(self.owner))

    def encode(self) -> str:
        text = json.dumps({"format": _FORMAT, **asdict(self)}, sort_keys=True)
        return text.replace("{{", r"\u007b\u007b")  # the node would expand a template

    @classmethod
    def decode(cls, text: str) -> Self:
        values = json.loads(text)
        if values.pop("format") != _FORMAT:
            raise FailedPreconditionError("a newer swarmd deployed this stack: use that version")
        old = values.pop("predecessor")
        return cls(**values, predecessor=old and Predecessor(**old))

    @classmethod
    def of_stack(cls, name: str, services: Mapping[str, api.Service]) -> Self | None:
        return cls.of_service(services.get(f"{name}_{SERVICE}", api.Service()))

    @classmethod
    def of_service(cls, service: api.Service) -> Self | None:
        return cls.of_container(service.spec.task.container)

    @classmethod
    def of_container(cls, container: api.ContainerSpec) -> Self | None:
        """Return the settings of an endpoint. No deployer can run a service as the node's user."""
        text = dict(entry.partition("=")[::2] for entry in container.env).get(ENDPOINT_VARIABLE)
        is_admins = container.image == "host" and container.user == str(os.getuid())
        return cls.decode(text) if text and is_admins else None


def is_inherited(name: str) -> bool:
    """Return False for a variable that describes the old daemon's own user, login or unit."""
    return not _SESSION_VARIABLE.fullmatch(name)


def server_url(server: dict[str, Any]) -> str:
    if "file" in server:
        return f"unix://{server['file']}"
    return f"http://{server['host'] or 'localhost'}:{server['port']}"


def find_user(name: str) -> User:
    """Look up a user by name or number, or raise FailedPreconditionError."""
    try:
        entry = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    except KeyError:
        raise FailedPreconditionError(f"there is no user {name} on this host") from None
    return User(entry.pw_uid, entry.pw_gid, tuple(os.getgrouplist(entry.pw_name, entry.pw_gid)))


def find_group(name: str) -> int:
    """Look up a group by name or number, or raise FailedPreconditionError."""
    try:
        return int(name) if name.isdecimal() else grp.getgrnam(name).gr_gid
    except KeyError:
        raise FailedPreconditionError(f"there is no group {name} on this host") from None
