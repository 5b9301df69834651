"""The value types of service options. Each parser raises ValueError with the expected form."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import Flag, StrEnum, auto
from typing import Final, Generic, TypeVar

from swarmd.api import times
from swarmd.rules import sizes
from swarmd.rules.jobs import calendars
from swarmd.rules.networking import domain_names, listening, sockets
from swarmd.rules.releases import artifact_sources
from swarmd.rules.runtime import env_files, signals

_T_co = TypeVar("_T_co", covariant=True)
_Choice = TypeVar("_Choice", bound=StrEnum)
TRUE: Final = ("true", "t", "yes", "on", "1")
FALSE: Final = ("false", "f", "no", "off", "0")
_DAY_SECONDS: Final = 24 * 3600
_SECRET_NAME: Final = r"[A-Za-z0-9_.-]{1,255}"  # noqa: S105 - a pattern


class Trait(Flag):
    """What a replica owns, or cannot share with another task. See `replicas.traits`."""

    NONE = 0
    DATA_DIRECTORY = auto()
    STATE_DIRECTORY = auto()
    WRITABLE_PATH = auto()
    WRITABLE_MOUNT = auto()
    NAMED_VOLUME = auto()
    SHARES_DATA = auto()
    """The program allows several processes to use its data."""
    SANDBOX = auto()
    RUNTIME_DIRECTORY = auto()
    NODE_LOSS_POLICY = auto()
    AT_MOST_ONE = auto()
    OWN_PORT = auto()
    """Two tasks on one node do not compete for the port that they listen on."""
    HOST_PORT = auto()
    FIXED_HOST_PORT = auto()
    FIXED_ADDRESS = auto()
    FILTERED = auto()
    """The node restricts the task's network traffic, but only until the task has exited."""
    RESERVATION = auto()
    ASSIGNED_RESOURCE = auto()
    """A cluster volume or generic resource, which is assigned to one task."""
    FILLS_NODE = auto()
    """The service's own tasks may leave no room for another one next to its local data."""
    JOB = auto()
    EXCLUSIVE_RUN = auto()
    """The task is a run of a migration or scheduled job."""


class Condition(StrEnum):
    """The state that a dependency must reach."""

    STARTED = "started"
    HEALTHY = "healthy"
    COMPLETED = "completed"


class NodeLoss(StrEnum):
    """The action taken if a task's node is down."""

    REPLACE = "replace"
    NEVER = "never"
    AT_MOST_ONE = "at-most-one"


class HealthAction(StrEnum):
    """The action taken if a running task fails its health check."""

    RESTART = "restart"
    WITHDRAW = "withdraw"


class DomainCA(StrEnum):
    """The issuer of the certificates for a service's domains."""

    AUTO = "auto"
    ACME = "acme"
    LOCAL = "local"


class Overlap(StrEnum):
    """The action taken if a run is due while the previous run is still active."""

    SKIP = "skip"
    QUEUE = "queue"
    REPLACE = "replace"


class Missed(StrEnum):
    """The action taken if a run was due while the cluster had no leader."""

    RUN = "run"
    SKIP = "skip"


@dataclass(frozen=True, slots=True)
class OptionType(Generic[_T_co]):
    """The syntax of an option's value."""

    metavar: str
    parse: Callable[[str], _T_co]
    is_list: bool = False
    """Whether the label holds comma-separated items, so that the flag can be repeated."""
    switch: tuple[str, str] | None = None
    """For a Boolean, the label values written by `--no-FLAG` and by `--FLAG`."""
    is_octal: bool = False
    is_mapping: bool = False
    """Whether the items are `KEY=VALUE`, so that a Compose file can have them as a mapping."""
    choices: tuple[str, ...] = ()
    bounds: tuple[int, int] | None = None
    """For an integer, its inclusive range."""


def integer(minimum: int, maximum: int) -> OptionType[int]:
    """Return the type of decimal integers in an inclusive range."""

    def parse(text: str) -> int:
        if not (re.fullmatch("[-+]?[0-9]{1,18}", text) and minimum <= int(text) <= maximum):
            raise ValueError(f"must be an integer from {minimum} to {maximum}")
        return int(text)

    return OptionType(f"{minimum}..{maximum}", parse, bounds=(minimum, maximum))


def interval(min_seconds: int) -> OptionType[float]:
    """Return the type of durations from a minimum up to a day."""

    def parse(text: str) -> float:
        seconds = times.seconds(times.read_duration(text))
        if not min_seconds <= seconds <= _DAY_SECONDS:
            raise ValueError(f"must be from {min_seconds}s to 24h")
        return seconds

    return OptionType("DURATION", parse)


def octal(maximum: int) -> OptionType[int]:
    """Return the type of file modes and masks."""

    def parse(text: str) -> int:
        if not (re.fullmatch("[0-7]{1,5}", text) and int(text, 8) <= maximum):
            raise ValueError(f"must be an octal number from 0 to {maximum:o}")
        return int(text, 8)

    return OptionType("OCTAL", parse, is_octal=True)


def choice(choices: type[_Choice]) -> OptionType[_Choice]:
    """Return the type of an enumeration's values."""

    def parse(text: str) -> _Choice:
        if text not in list(choices):
            raise ValueError(f"must be one of {', '.join(choices)}")
        return choices(text)

    return OptionType("|".join(choices), parse, choices=tuple(choices))


def _boolean(text: str) -> bool:
    if text.lower() not in TRUE + FALSE:
        raise ValueError("must be true or false")
    return text.lower() in TRUE


def _auto(text: str) -> bool:
    if text != "auto":
        raise ValueError("must be auto")
    return True


def _duration(text: str) -> float:
    seconds = times.seconds(times.read_duration(text))
    if seconds <= 0:
        raise ValueError("must be greater than 0")
    return seconds


def _timeout(text: str) -> float:
    seconds = times.seconds(times.read_duration(text))
    if seconds < 0:
        raise ValueError("must not be negative")
    return seconds


def _memory(text: str) -> int:
    size = sizes.read_size(text)
    if size < 1 << 20:
        raise ValueError("must be at least 1 MiB, with a unit, such as 512m")
    return size


def _memory_limit(text: str) -> int:
    return 0 if text == "0" else _memory(text)


def _cpus(text: str) -> float:
    if not re.fullmatch(r"[0-9]{1,4}(\.[0-9]{1,9})?", text):
        raise ValueError("must be a number of CPUs, such as 2 or 0.5")
    return float(text)


def _schedule(text: str) -> str:
    calendars.read(text)
    return text


def _items(text: str) -> tuple[str, ...]:
    return tuple(item.strip() for item in text.split(","))


def _names(text: str) -> frozenset[str]:
    names = frozenset(_items(text))
    if not all(name and name.isprintable() and "=" not in name for name in names):
        raise ValueError("must be a list of names, without values")
    return names


def _secret_names(text: str) -> tuple[str, ...]:
    if not all(re.fullmatch(_SECRET_NAME, name) for name in _items(text)):
        raise ValueError("must be a list of names of secrets")
    return _items(text)


def _secret_variables(text: str) -> tuple[tuple[str, str], ...]:
    if not all(re.fullmatch(f"{env_files.DOTENV_NAME}={_SECRET_NAME}", i) for i in _items(text)):
        raise ValueError("must map variables to the names of secrets, such as DATABASE_URL=db")
    return tuple(sorted(dict(item.partition("=")[::2] for item in _items(text)).items()))


def _exit_codes(text: str) -> frozenset[int]:
    try:
        return frozenset(map(integer(0, 255).parse, _items(text)))
    except ValueError as error:
        raise ValueError("must be a list of exit codes from 0 to 255, such as 0,2") from error


def _ports(text: str) -> frozenset[int]:
    try:
        return frozenset(map(integer(1, 65535).parse, _items(text)))
    except ValueError as error:
        raise ValueError("must be a list of ports from 1 to 65535, such as 25,5432") from error


def _relative_paths(text: str) -> tuple[str, ...]:
    paths = tuple(path.rstrip("/") for path in _items(text))
    for path in paths:
        if not path.isprintable() or ":" in path or {"", ".", ".."} & set(path.split("/")):
            raise ValueError('must be relative paths without ":", "." or "..", such as redis')
    return paths


def _files(text: str) -> tuple[str, ...]:
    paths = _items(text)
    if not all(path.isprintable() and path.startswith(("/", "-/")) for path in paths):
        raise ValueError('must be absolute paths, with "-" before those that are optional')
    return paths


def _subpaths(text: str) -> tuple[str, ...]:
    paths = _files(text)
    if not all(path.removeprefix("-").strip("/.") for path in paths):
        raise ValueError("must not be the root directory")
    return paths


def _owner(text: str) -> tuple[str, str]:
    if not (match := re.fullmatch(r"([-.\w@$]{0,255})(?::([-.\w@$]{1,255}))?", text)):
        raise ValueError("must be USER, USER:GROUP or :GROUP")
    return match[1], match[2] or ""


def _check_port(text: str) -> int:
    try:
        return 0 if text == "auto" else integer(1, 65535).parse(text)
    except ValueError as error:
        raise ValueError("must be a port from 1 to 65535, or auto") from error


def _check_path(text: str) -> tuple[int, str]:
    if not (match := re.fullmatch(r'(?::?([0-9]+))?(/[!"$-~]{0,2000})', text)):
        raise ValueError("must be a URL-encoded path with an optional port, such as /up or 8080/up")
    return _check_port(match[1] or "auto"), match[2]


def _host_header(text: str) -> str:
    if not re.fullmatch(r"([-.\w]{1,253}|\[[0-9a-fA-F:.]{2,45}\])(:[0-9]{1,5})?", text, re.ASCII):
        raise ValueError("must be a host name with an optional port, such as example.com")
    return text


def _dependencies(text: str) -> Mapping[str, Condition]:
    conditions = {}
    for entry in text.replace(",", " ").split():
        name, _, condition = entry.partition("=")
        if not name or (condition and condition not in list(Condition)):
            raise ValueError(f"{entry} is not NAME={'|'.join(Condition)}")
        conditions[name] = Condition(condition or Condition.STARTED)
    return conditions


def _data_name(text: str) -> str:
    if not REPLICA_NAME.fullmatch(f"{text}.1"):
        raise ValueError('must have up to 63 letters, digits, "-" and "_", with its stack\'s name')
    return text


def _replica(text: str) -> str:
    name = text if "." in text else f"{text}.1"
    if not REPLICA_NAME.fullmatch(name):
        raise ValueError("expected SERVICE or SERVICE.SLOT")
    return name


REPLICA_NAME: Final = re.compile(r"([A-Za-z0-9][A-Za-z0-9_-]{0,62})\.(0|[1-9][0-9]{0,8})")
REPLICA: Final = OptionType("SERVICE[.SLOT]", _replica)
BOOLEAN: Final = OptionType("true|false", _boolean, switch=("false", "true"))
NAMED_DATA: Final = "named"
DATA_SWITCH: Final = replace(BOOLEAN, parse=lambda text: text == NAMED_DATA or _boolean(text))
DATA_NAME: Final = OptionType("NAME", _data_name)
ON_OFF: Final = OptionType("on|off", _boolean, switch=("off", "on"))
AUTO: Final = OptionType("auto", _auto, switch=("", "auto"))
COMMAND: Final = OptionType("COMMAND", str)
SECRET: Final = OptionType("SECRET", str)
SECRETS: Final = OptionType("SECRET", _secret_names, is_list=True)
SECRET_VARIABLES: Final = OptionType(
    "VARIABLE=SECRET", _secret_variables, is_list=True, is_mapping=True
)
ARTIFACT: Final = OptionType("URL|PATH", artifact_sources.parse)
DURATION: Final = OptionType("DURATION", _duration)
LEASE: Final = interval(5)
TIMEOUT: Final = OptionType("DURATION", _timeout)
MEMORY: Final = OptionType("SIZE", _memory)
MEMORY_LIMIT: Final = OptionType("SIZE", _memory_limit)
CPUS: Final = OptionType("CPUS", _cpus)
SIGNAL: Final = OptionType("SIGNAL", signals.parse)
SCHEDULE: Final = OptionType("CRON", _schedule)
BYTES: Final = OptionType("SIZE", sizes.read_size)
TIME_ZONE: Final = OptionType("ZONE", calendars.read_zone)
NAMES: Final = OptionType("NAME", _names, is_list=True)
EXIT_CODES: Final = OptionType("CODE", _exit_codes, is_list=True)
PORTS: Final = OptionType("PORT", _ports, is_list=True)
RELATIVE_PATHS: Final = OptionType("NAME", _relative_paths, is_list=True)
FILES: Final = OptionType("[-]PATH", _files, is_list=True)
SUBPATHS: Final = OptionType("[-]PATH", _subpaths, is_list=True)
DEPENDENCIES: Final = OptionType("SERVICE[=CONDITION]", _dependencies, is_list=True)
CHECK_PORT: Final = OptionType("PORT|auto", _check_port)
CHECK_PATH: Final = OptionType("[PORT]/PATH", _check_path)
HOST_HEADER: Final = OptionType("HOST", _host_header)
DOMAINS: Final = OptionType("NAME[/PATH|=TARGET]", domain_names.parse_list, is_list=True)
BIND_ADDRESSES: Final = OptionType("PORT/PROTOCOL=ADDRESS", listening.parse, is_list=True)
SOCKETS: Final = OptionType("IP:PORT|PATH", sockets.parse_list, is_list=True)
OWNER: Final = OptionType("[USER][:GROUP]", _owner)
