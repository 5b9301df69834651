"""Service options: the settings that swarmd adds to SwarmKit's service spec.

They are stored as `swarmd.*` labels, which Docker clients preserve.
`ServiceOptions` is the table of all options. A field named `exit_codes` defines the flag
`--exit-codes`, the Compose key `x-swarmd.exit_codes`, the validation in the manager and an entry in
docs/reference/service-options.md. To add an option, add a field and run docs.generate.
"""
# ruff: noqa: RUF009 - _option() returns a dataclasses.field()

import difflib
import functools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields
from datetime import UTC, tzinfo
from enum import Enum, StrEnum
from typing import Any, Final

from swarmd import api
from swarmd.api import images
from swarmd.common import masking
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.networking import listening, sockets
from swarmd.rules.releases.artifact_sources import Source
from swarmd.rules.settings import option_types
from swarmd.rules.settings.option_types import (
    Condition,
    DomainCA,
    HealthAction,
    Missed,
    NodeLoss,
    OptionType,
    Overlap,
    Trait,
)

PREFIX: Final = "swarmd."
_MAX_QUOTED_CHARS: Final = 200
# The agent applies these to containers as well as host processes.
_MONITORING: Final = ("restart_memory", "health_http", "health_tcp", "health_host", "health_action")
_ANY_ENGINE: Final = (*_MONITORING, "secret_env", "secret_env_file")
_FIXED_AT_START: Final = (
    *_ANY_ENGINE,
    "docker_socket",
    "node_loss",
    "node_loss_lease",
    "domain_port",
)


class Scope(Enum):
    """The services that an option applies to."""

    SERVICE = "All services"
    PROCESS = "Host processes"
    """Read when a process starts. These may also be container labels, which take precedence."""
    SCHEDULE = "Scheduled jobs"


class DockerSocket(StrEnum):
    """The API behind a container's mount of the Docker socket."""

    CLUSTER = "cluster"
    ENGINE = "engine"


class InvalidOptionError(InvalidArgumentError):
    """An option has an invalid value, or conflicts with the rest of the spec."""

    def __init__(self, label: str, text: str, reason: object) -> None:
        quoted = masking.hide_credentials(text)[:_MAX_QUOTED_CHARS]
        super().__init__(f'invalid {label} "{quoted}": {reason}')
        self.label = label
        self.reason = str(reason)


@dataclass(frozen=True, slots=True, eq=False)
class Option:
    """The definition of one option."""

    name: str
    label: str
    type: OptionType[Any]
    scope: Scope
    help: str
    example: str
    default: str = ""
    """The default, written as a label value."""
    unset: Any = None
    """The value if the option is not set and has no default."""
    requires: str = ""
    """The name of an option without which this one has no effect."""
    rejects_task: bool = False
    """Whether an invalid stored value prevents tasks from starting."""
    if_invalid: Any = None
    """Replaces an invalid stored value, if the default would be unsafe."""
    confines: bool = False
    """Whether the option restricts the files that a host process can reach."""
    traits: Trait | None = None
    """The traits of a replica that uses the option. Every option must declare them."""

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")

    @property
    def replaces_tasks(self) -> bool:
        return self.scope is Scope.PROCESS or self.name in _FIXED_AT_START

    @property
    def default_value(self) -> Any:
        return self.type.parse(self.default) if self.default else self.unset

    def parse(self, text: str) -> Any:
        """Return the typed value of a label, or raise InvalidOptionError."""
        # A job with an empty schedule must not become an ordinary job, which runs at once.
        if not text and self.label != labels.CRON:
            return self.default_value
        try:
            return self.type.parse(text.strip())
        except ValueError as error:
            raise InvalidOptionError(self.label, text, error) from error


def _option(*args: Any, **kwargs: Any) -> Any:
    """Declare a field with the arguments of `Option`, except for the name."""
    return field(metadata={"define": lambda name: Option(name, *args, **kwargs)})


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceOptions:
    """The typed options of a service or task."""

    pin: bool = _option(
        labels.PIN,
        option_types.BOOLEAN,
        Scope.SERVICE,
        "Keep each replica on its first node, even while that node is down",
        default="false",
        example="true",
        if_invalid=True,
        traits=Trait.NONE,
    )
    keep_volumes: bool = _option(
        "swarmd.keep-volumes",
        option_types.BOOLEAN,
        Scope.SERVICE,
        "Pass a container's anonymous volumes on to the replica's next task on the same node",
        default="false",
        example="true",
        if_invalid=True,
        traits=Trait.NONE,
    )
    data_from: str = _option(
        "swarmd.data-from",
        option_types.REPLICA,
        Scope.SERVICE,
        "Run a job on the node of another service's replica, with that replica's $DATA_DIRECTORY",
        unset="",
        example="db",
        rejects_task=True,
        traits=Trait.NONE,
    )
    secret_env: tuple[tuple[str, str], ...] = _option(
        "swarmd.secret-env",
        option_types.SECRET_VARIABLES,
        Scope.SERVICE,
        "Set a variable to the value of a secret",
        unset=(),
        example="DATABASE_URL=db",
        rejects_task=True,
        traits=Trait.NONE,
    )
    secret_env_file: tuple[str, ...] = _option(
        "swarmd.secret-env-file",
        option_types.SECRETS,
        Scope.SERVICE,
        "Load variables from a secret in .env format",
        unset=(),
        example="app",
        rejects_task=True,
        traits=Trait.NONE,
    )
    auto_rebalance: bool = _option(
        "swarmd.auto-rebalance",
        option_types.BOOLEAN,
        Scope.SERVICE,
        "Spread the tasks evenly again after a node joins, returns or changes",
        default="false",
        example="true",
        traits=Trait.NONE,
    )
    drain_timeout: float = _option(
        "swarmd.drain-timeout",
        option_types.TIMEOUT,
        Scope.SERVICE,
        "Stop the tasks on a drained node if none has moved for this long; 0 stops them at once",
        default="10m",
        example="30m",
        traits=Trait.NONE,
    )
    node_loss: NodeLoss = _option(
        "swarmd.node-loss",
        option_types.choice(NodeLoss),
        Scope.SERVICE,
        "Whether to replace the tasks of a node that is down. With at-most-one, the node stops"
        " them first",
        default="replace",
        example="at-most-one",
        if_invalid=NodeLoss.NEVER,
        traits=Trait.NODE_LOSS_POLICY,
    )
    node_loss_delay: float = _option(
        "swarmd.node-loss.delay",
        option_types.TIMEOUT,
        Scope.SERVICE,
        "Time to wait for a node that is down before its tasks are replaced; 0 replaces them at"
        " once",
        default="15s",
        example="5m",
        traits=Trait.NONE,
    )
    node_loss_lease: float = _option(
        "swarmd.node-loss.lease",
        option_types.LEASE,
        Scope.SERVICE,
        "Time within which a node without a manager stops an at-most-one task, or for which it"
        " keeps a migration or scheduled job running",
        default="60s",
        example="2m",
        traits=Trait.NONE,
    )
    depends_on: Mapping[str, Condition] = _option(
        labels.DEPENDS_ON,
        option_types.DEPENDENCIES,
        Scope.SERVICE,
        "Start tasks only after these services are started, healthy or completed",
        unset={},
        example="db=healthy,migrate=completed",
        traits=Trait.NONE,
    )
    run_at_boot: bool = _option(
        "swarmd.run-at-boot",
        option_types.BOOLEAN,
        Scope.SERVICE,
        "After a node boots, run the job or the replicas that had exited there again, whatever the"
        " restart policy",
        default="false",
        example="true",
        traits=Trait.NONE,
    )
    skip_on_rollback: bool | None = _option(
        "swarmd.skip-on-rollback",
        option_types.BOOLEAN,
        Scope.SERVICE,
        "Do not run a job or migration again in a rollback. On by default",
        example="false",
        traits=Trait.NONE,
    )
    min_uptime: float | None = _option(
        "swarmd.min-uptime",
        option_types.TIMEOUT,
        Scope.SERVICE,
        "Time after which a task has started successfully. A later exit does not increase the"
        " restart delay, and a later exit with 0 does not fail an update",
        example="1s",
        traits=Trait.NONE,
    )
    restart_max_delay: float | None = _option(
        "swarmd.restart-max-delay",
        option_types.interval(1),
        Scope.SERVICE,
        "Limit of the restart backoff and of the circuit breaker's probe interval. 30s by default"
        " for host processes, or 5m for containers",
        example="2m",
        traits=Trait.NONE,
    )
    breaker: bool = _option(
        labels.BREAKER,
        option_types.ON_OFF,
        Scope.SERVICE,
        "Suspend restarts if many tasks fail in the same way",
        default="on",
        example="off",
        traits=Trait.NONE,
    )
    log_retention: float = _option(
        "swarmd.log-retention",
        option_types.DURATION,
        Scope.SERVICE,
        "Time to keep the logs of a task after the task is removed",
        default="168h",
        example="720h",
        traits=Trait.NONE,
    )
    log_retention_size: int = _option(
        "swarmd.log-retention-size",
        option_types.BYTES,
        Scope.SERVICE,
        "Total size of the logs of removed tasks to keep on each node; 0 keeps none",
        default="100m",
        example="500m",
        traits=Trait.NONE,
    )
    reload_signal: int | None = _option(
        "swarmd.reload-signal",
        option_types.SIGNAL,
        Scope.SERVICE,
        "Signal for `service reload`. If only the contents of secrets or configs change, replace"
        " the files and send it instead of restarting the tasks",
        example="HUP",
        traits=Trait.NONE,
    )
    health_http: tuple[int, str] | None = _option(
        "swarmd.health-http",
        option_types.CHECK_PATH,
        Scope.SERVICE,
        "Check health with a GET request to the task; a status from 200 to 399 passes",
        example="8080/up",
        traits=Trait.NONE,
    )
    health_host: str = _option(
        "swarmd.health-host",
        option_types.HOST_HEADER,
        Scope.SERVICE,
        "Host header of the HTTP health check, instead of the first domain or localhost:PORT",
        unset="",
        example="example.com",
        requires="health_http",
        traits=Trait.NONE,
    )
    health_tcp: int | None = _option(
        "swarmd.health-tcp",
        option_types.CHECK_PORT,
        Scope.SERVICE,
        "Check health by connecting to a port of the task",
        example="6379",
        traits=Trait.NONE,
    )
    health_action: HealthAction = _option(
        "swarmd.health-action",
        option_types.choice(HealthAction),
        Scope.SERVICE,
        "Restart an unhealthy task, or only withdraw it from traffic until it recovers",
        default="restart",
        example="withdraw",
        traits=Trait.NONE,
    )
    restart_memory: int | None = _option(
        "swarmd.restart-memory",
        option_types.MEMORY,
        Scope.SERVICE,
        "Gracefully restart a replica whose memory use stays above this size",
        example="512m",
        traits=Trait.NONE,
    )
    listen: Mapping[str, str] = _option(
        labels.LISTEN,
        option_types.BIND_ADDRESSES,
        Scope.SERVICE,
        "Open a published port on one IPv4 address or interface instead of all addresses",
        unset={},
        example="8080/tcp=127.0.0.1",
        traits=Trait.NONE,
    )
    domains: Mapping[str, str] = _option(
        labels.DOMAINS,
        option_types.DOMAINS,
        Scope.SERVICE,
        "Up to 100 domain names at which the proxy serves the service over HTTPS; NAME=TARGET"
        " redirects to another name, and NAME/PATH serves only that path. Only adding the first"
        " name or removing the last one replaces the tasks",
        unset={},
        example="example.com,www.example.com=example.com",
        traits=Trait.NONE,
    )
    domain_port: int | None = _option(
        "swarmd.domain-port",
        option_types.integer(1, 65535),
        Scope.SERVICE,
        "Port on which the program serves HTTP for its domains. By default, the only TCP target"
        " port that the service publishes, or else 80",
        example="8000",
        requires="domains",
        traits=Trait.NONE,
    )
    domain_affinity: bool = _option(
        "swarmd.domain-affinity",
        option_types.BOOLEAN,
        Scope.SERVICE,
        "Send all requests from one client address to the same replica, as Socket.IO needs",
        default="false",
        example="true",
        requires="domains",
        traits=Trait.NONE,
    )
    domain_certificate: str = _option(
        labels.DOMAIN_CERTIFICATE,
        option_types.SECRET,
        Scope.SERVICE,
        "Secret with a PEM certificate chain and its key, to use instead of automatic certificates."
        " The tasks do not receive it",
        unset="",
        example="example-tls",
        requires="domains",
        traits=Trait.NONE,
    )
    domain_ca: DomainCA = _option(
        "swarmd.domain-ca",
        option_types.choice(DomainCA),
        Scope.SERVICE,
        "Issuer of automatic certificates. With auto, names without a dot or under .localhost,"
        " .local, .internal, .lan or .home.arpa use the local CA, and all others use ACME",
        default="auto",
        example="local",
        requires="domains",
        if_invalid=DomainCA.LOCAL,
        traits=Trait.NONE,
    )
    prefer_local: bool = _option(
        "swarmd.prefer-local",
        option_types.BOOLEAN,
        Scope.SERVICE,
        "Send connections to other nodes only if the receiving node has no task of the service",
        default="false",
        example="true",
        traits=Trait.NONE,
    )
    stop_delay: float | None = _option(
        "swarmd.stop-delay",
        option_types.TIMEOUT,
        Scope.SERVICE,
        "Time that a task on an overlay network keeps serving after its removal from service"
        " discovery, if the service has other tasks. By default, up to 2s, or 20s for Traefik"
        " backends",
        example="45s",
        traits=Trait.NONE,
    )
    docker_socket: DockerSocket = _option(
        "swarmd.docker-socket",
        option_types.choice(DockerSocket),
        Scope.SERVICE,
        "The API that a container reaches if it mounts the Docker socket",
        default="cluster",
        example="engine",
        if_invalid=DockerSocket.ENGINE,
        traits=Trait.NONE,
    )
    isolate: bool | None = _option(
        "swarmd.isolate",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Restrict a host process to its overlay networks and published ports. On by default",
        example="false",
        if_invalid=True,
        traits=Trait.NONE,
    )
    private_network: bool = _option(
        "swarmd.private-network",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Give each task its own addresses, ports and loopback interface, as a container has",
        default="false",
        example="true",
        rejects_task=True,
        if_invalid=True,
        traits=Trait.OWN_PORT | Trait.FILTERED,
    )
    host_port: frozenset[int] = _option(
        "swarmd.host-port",
        option_types.PORTS,
        Scope.PROCESS,
        "TCP ports of the node that a task with a private network can reach at localhost",
        unset=frozenset(),
        example="5432",
        requires="private_network",
        rejects_task=True,
        traits=Trait.NONE,
    )
    auto_port: bool = _option(
        labels.PORT,
        option_types.AUTO,
        Scope.PROCESS,
        "Give each task a free port in $PORT, so that a node can run several replicas",
        unset=False,
        example="auto",
        traits=Trait.OWN_PORT,
    )
    socket: tuple[sockets.Address, ...] = _option(
        "swarmd.socket",
        option_types.SOCKETS,
        Scope.PROCESS,
        "Listening sockets that the node keeps open and passes to each task with LISTEN_FDS",
        unset=(),
        example="/run/shop/web.sock",
        rejects_task=True,
        traits=Trait.NONE,
    )
    socket_owner: tuple[str, str] = _option(
        "swarmd.socket-owner",
        option_types.OWNER,
        Scope.PROCESS,
        "Owner and group of the Unix sockets, instead of the task's",
        unset=("", ""),
        example=":www-data",
        requires="socket",
        rejects_task=True,
        traits=Trait.NONE,
    )
    socket_mode: int = _option(
        "swarmd.socket-mode",
        option_types.octal(0o777),
        Scope.PROCESS,
        "Permissions of the Unix sockets; a client needs write permission",
        default="660",
        example="600",
        requires="socket",
        rejects_task=True,
        traits=Trait.NONE,
    )
    socket_stdin: bool = _option(
        "swarmd.socket-stdin",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Pass the only socket as standard input instead, as FastCGI programs expect",
        default="false",
        example="true",
        requires="socket",
        rejects_task=True,
        traits=Trait.NONE,
    )
    artifact: Source | None = _option(
        "swarmd.artifact",
        option_types.ARTIFACT,
        Scope.PROCESS,
        "The code to run and the default working directory: a local directory, or the URL or path"
        " of a tar archive, zip archive or executable",
        example="./app",
        rejects_task=True,
        traits=Trait.NONE,
    )
    artifact_secret: str = _option(
        "swarmd.artifact-secret",
        option_types.SECRET,
        Scope.PROCESS,
        "Secret with the credentials for the artifact's URL: a token, USER:PASSWORD or headers",
        unset="",
        example="download-token",
        requires="artifact",
        traits=Trait.NONE,
    )
    artifact_read_only: bool = _option(
        "swarmd.artifact-read-only",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Make the release read-only after its build, except for --artifact-writable",
        default="false",
        example="true",
        requires="artifact",
        rejects_task=True,
        traits=Trait.NONE,
    )
    artifact_writable: tuple[str, ...] = _option(
        "swarmd.artifact-writable",
        option_types.RELATIVE_PATHS,
        Scope.PROCESS,
        "Directories inside the artifact that a task can write to",
        unset=(),
        example="tmp",
        requires="artifact",
        rejects_task=True,
        traits=Trait.NONE,
    )
    artifact_setup: str = _option(
        "swarmd.artifact-setup",
        option_types.COMMAND,
        Scope.PROCESS,
        "Shell command to run once per node in the unpacked artifact, as the task's user",
        unset="",
        example="python3 -m venv .venv",
        requires="artifact",
        traits=Trait.NONE,
    )
    artifact_setup_env: frozenset[str] = _option(
        "swarmd.artifact-setup-env",
        option_types.NAMES,
        Scope.PROCESS,
        "Variables of the service that the setup command uses. A change to one builds again, and"
        " the command gets only the named variables and secrets",
        unset=frozenset(),
        example="API_URL,NODE_ENV",
        requires="artifact_setup",
        rejects_task=True,
        traits=Trait.NONE,
    )
    artifact_setup_secrets: frozenset[str] = _option(
        "swarmd.artifact-setup-secrets",
        option_types.NAMES,
        Scope.PROCESS,
        "Targets of the service's secrets and configs that the setup command uses. A new version"
        " builds again, and the command gets only the named variables and secrets",
        unset=frozenset(),
        example="npmrc",
        requires="artifact_setup",
        rejects_task=True,
        traits=Trait.NONE,
    )
    artifact_setup_cpus: float | None = _option(
        "swarmd.artifact-setup-cpus",
        option_types.CPUS,
        Scope.PROCESS,
        "CPU limit of the setup command, instead of the task's; 0 means no limit",
        example="2",
        requires="artifact_setup",
        traits=Trait.NONE,
    )
    artifact_setup_memory: int | None = _option(
        "swarmd.artifact-setup-memory",
        option_types.MEMORY_LIMIT,
        Scope.PROCESS,
        "Memory limit of the setup command, instead of the task's; 0 means no limit",
        example="2g",
        requires="artifact_setup",
        traits=Trait.NONE,
    )
    artifact_setup_timeout: float = _option(
        "swarmd.artifact-setup-timeout",
        option_types.TIMEOUT,
        Scope.PROCESS,
        "Time limit of the setup command; 0 means no limit",
        default="15m",
        example="1h",
        requires="artifact_setup",
        traits=Trait.NONE,
    )
    data_directory: bool = _option(
        "swarmd.data-directory",
        option_types.DATA_SWITCH,
        Scope.PROCESS,
        "Give each replica a persistent directory in $DATA_DIRECTORY, and pin it to its node",
        default="false",
        example="true",
        rejects_task=True,
        traits=Trait.DATA_DIRECTORY,
    )
    data_name: str = _option(
        labels.DATA_NAME,
        option_types.DATA_NAME,
        Scope.PROCESS,
        "Use one $DATA_DIRECTORY, on one node, for all replicas and services with this name",
        unset="",
        example="app",
        rejects_task=True,
        traits=Trait.DATA_DIRECTORY,
    )
    shared_data: bool = _option(
        "swarmd.shared-data",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Let a replica's old and new task use its data and state directories at the same time,"
        " as start-first requires; unsafe for PostgreSQL",
        default="false",
        example="true",
        traits=Trait.SHARES_DATA,
    )
    umask: int = _option(
        labels.UMASK,
        option_types.octal(0o777),
        Scope.PROCESS,
        "File mode creation mask",
        default="022",
        example="027",
        rejects_task=True,
        traits=Trait.NONE,
    )
    exit_codes: frozenset[int] = _option(
        labels.EXIT_CODES,
        option_types.EXIT_CODES,
        Scope.PROCESS,
        "Exit codes that count as success",
        default="0",
        example="0,2",
        rejects_task=True,
        traits=Trait.NONE,
    )
    stop_as_group: bool = _option(
        labels.STOP_AS_GROUP,
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Send the stop signal to the whole process group",
        default="false",
        example="true",
        traits=Trait.NONE,
    )
    stop_command: str = _option(
        "swarmd.stop-command",
        option_types.COMMAND,
        Scope.PROCESS,
        "Shell command that stops a task, with the main process in $MAINPID. The processes that"
        " remain afterwards get the stop signal",
        unset="",
        example="pg_ctl stop -m fast",
        traits=Trait.NONE,
    )
    reload_command: str = _option(
        "swarmd.reload-command",
        option_types.COMMAND,
        Scope.PROCESS,
        "Shell command that reloads a task, with the main process in $MAINPID. It is used like the"
        " reload signal, and takes precedence",
        unset="",
        example="nginx -s reload",
        traits=Trait.NONE,
    )
    nice: int | None = _option(
        "swarmd.nice",
        option_types.integer(-20, 19),
        Scope.PROCESS,
        "Scheduling priority; higher values get less CPU time",
        example="10",
        rejects_task=True,
        traits=Trait.NONE,
    )
    runtime_directory: tuple[str, ...] = _option(
        "swarmd.runtime-directory",
        option_types.RELATIVE_PATHS,
        Scope.PROCESS,
        "Directories to create under /run, owned by the task's user",
        unset=(),
        example="redis",
        rejects_task=True,
        traits=Trait.RUNTIME_DIRECTORY,
    )
    runtime_directory_mode: int = _option(
        "swarmd.runtime-directory-mode",
        option_types.octal(0o7777),
        Scope.PROCESS,
        "Permissions of the runtime directories",
        default="755",
        example="750",
        requires="runtime_directory",
        rejects_task=True,
        traits=Trait.NONE,
    )
    state_directory: tuple[str, ...] = _option(
        "swarmd.state-directory",
        option_types.RELATIVE_PATHS,
        Scope.PROCESS,
        "Persistent directories to create under /var/lib, owned by the task's user",
        unset=(),
        example="redis",
        rejects_task=True,
        traits=Trait.STATE_DIRECTORY,
    )
    state_directory_mode: int = _option(
        "swarmd.state-directory-mode",
        option_types.octal(0o7777),
        Scope.PROCESS,
        "Permissions of the state directories",
        default="755",
        example="750",
        requires="state_directory",
        rejects_task=True,
        traits=Trait.NONE,
    )
    logs_directory: tuple[str, ...] = _option(
        "swarmd.logs-directory",
        option_types.RELATIVE_PATHS,
        Scope.PROCESS,
        "Persistent directories to create under /var/log, owned by the task's user",
        unset=(),
        example="redis",
        rejects_task=True,
        traits=Trait.NONE,
    )
    logs_directory_mode: int = _option(
        "swarmd.logs-directory-mode",
        option_types.octal(0o7777),
        Scope.PROCESS,
        "Permissions of the logs directories",
        default="755",
        example="750",
        requires="logs_directory",
        rejects_task=True,
        traits=Trait.NONE,
    )
    cache_directory: tuple[str, ...] = _option(
        "swarmd.cache-directory",
        option_types.RELATIVE_PATHS,
        Scope.PROCESS,
        "Persistent directories to create under /var/cache, owned by the task's user",
        unset=(),
        example="redis",
        rejects_task=True,
        traits=Trait.NONE,
    )
    cache_directory_mode: int = _option(
        "swarmd.cache-directory-mode",
        option_types.octal(0o7777),
        Scope.PROCESS,
        "Permissions of the cache directories",
        default="755",
        example="750",
        requires="cache_directory",
        rejects_task=True,
        traits=Trait.NONE,
    )
    sandbox: bool = _option(
        "swarmd.sandbox",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Make the system read-only, and hide home directories, devices, other processes and the"
        " files of swarmd and other services",
        default="false",
        example="true",
        rejects_task=True,
        confines=True,
        traits=Trait.SANDBOX,
    )
    writable_path: tuple[str, ...] = _option(
        "swarmd.writable-path",
        option_types.SUBPATHS,
        Scope.PROCESS,
        "Paths that stay writable inside a read-only or hidden directory; a leading - marks a"
        " path as optional",
        unset=(),
        example="/srv/uploads",
        rejects_task=True,
        confines=True,
        traits=Trait.WRITABLE_PATH,
    )
    read_only_path: tuple[str, ...] = _option(
        "swarmd.read-only-path",
        option_types.FILES,
        Scope.PROCESS,
        "Paths that are read-only, and visible even inside a hidden directory; a leading - marks"
        " a path as optional",
        unset=(),
        example="/run/postgresql",
        rejects_task=True,
        confines=True,
        traits=Trait.NONE,
    )
    hidden_path: tuple[str, ...] = _option(
        "swarmd.hidden-path",
        option_types.SUBPATHS,
        Scope.PROCESS,
        "Paths that the task cannot access; a leading - marks a path as optional",
        unset=(),
        example="/etc/ssl/private",
        rejects_task=True,
        confines=True,
        traits=Trait.NONE,
    )
    private_tmp: bool = _option(
        "swarmd.private-tmp",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Give each task its own /tmp and /var/tmp in memory; implied by --sandbox",
        default="false",
        example="true",
        rejects_task=True,
        confines=True,
        traits=Trait.NONE,
    )
    private_devices: bool = _option(
        "swarmd.private-devices",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Hide all devices except pseudo-devices such as /dev/null; implied by --sandbox",
        default="false",
        example="true",
        rejects_task=True,
        confines=True,
        traits=Trait.NONE,
    )
    notify: bool = _option(
        "swarmd.notify",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Report a task as running only after it sends READY=1 with sd_notify",
        default="false",
        example="true",
        rejects_task=True,
        traits=Trait.NONE,
    )
    notify_timeout: float = _option(
        "swarmd.notify-timeout",
        option_types.TIMEOUT,
        Scope.PROCESS,
        "Time to wait for READY=1 before the task fails; 0 means no limit",
        default="90s",
        example="5m",
        requires="notify",
        traits=Trait.NONE,
    )
    watchdog: float | None = _option(
        "swarmd.watchdog",
        option_types.DURATION,
        Scope.PROCESS,
        "Fail a task that does not send WATCHDOG=1 with sd_notify for this long",
        example="30s",
        rejects_task=True,
        traits=Trait.NONE,
    )
    node_env_file: tuple[str, ...] = _option(
        "swarmd.env-file",
        option_types.FILES,
        Scope.PROCESS,
        "Environment files in systemd's format, read on the node at each start; a leading -"
        " marks a file as optional",
        unset=(),
        example="-/etc/default/redis",
        rejects_task=True,
        traits=Trait.NONE,
    )
    wait_for_children: bool = _option(
        "swarmd.wait-for-children",
        option_types.BOOLEAN,
        Scope.PROCESS,
        "Keep a task running until its background processes have exited",
        default="false",
        example="true",
        rejects_task=True,
        traits=Trait.NONE,
    )
    schedule: str = _option(
        labels.CRON,
        option_types.SCHEDULE,
        Scope.SCHEDULE,
        "Run the job on a schedule: five cron fields (six with seconds first), a name such as"
        " @daily, or @every 90m",
        unset="",
        example="30 3 * * *",
        traits=Trait.NONE,
    )
    schedule_timezone: tzinfo = _option(
        labels.CRON_TIMEZONE,
        option_types.TIME_ZONE,
        Scope.SCHEDULE,
        "Time zone of the schedule. By default, the server's, or UTC in `service create`",
        unset=UTC,
        example="Europe/Berlin",
        requires="schedule",
        traits=Trait.NONE,
    )
    schedule_overlap: Overlap = _option(
        labels.CRON_OVERLAP,
        option_types.choice(Overlap),
        Scope.SCHEDULE,
        "Action if a run is due while the previous run is still active",
        default="skip",
        example="queue",
        requires="schedule",
        traits=Trait.NONE,
    )
    schedule_missed: Missed = _option(
        labels.CRON_MISSED,
        option_types.choice(Missed),
        Scope.SCHEDULE,
        "Action if a run was due while the cluster had no leader",
        default="run",
        example="skip",
        requires="schedule",
        traits=Trait.NONE,
    )
    schedule_timeout: float | None = _option(
        labels.CRON_TIMEOUT,
        option_types.DURATION,
        Scope.SCHEDULE,
        "Stop a run after this time and count it as failed",
        example="2h",
        requires="schedule",
        traits=Trait.NONE,
    )
    schedule_keep: int | None = _option(
        labels.CRON_KEEP,
        option_types.integer(0, 1000),
        Scope.SCHEDULE,
        "Number of finished runs that keep their tasks and logs, instead of the cluster's task"
        " history limit",
        example="10",
        requires="schedule",
        traits=Trait.NONE,
    )
    schedule_on_failure: str = _option(
        labels.CRON_ON_FAILURE,
        option_types.COMMAND,
        Scope.SCHEDULE,
        "Shell command to run after a failed run, with the reason in $SWARMD_FAILURE",
        unset="",
        example="/srv/alert.sh",
        requires="schedule",
        traits=Trait.NONE,
    )
    schedule_paused: bool = _option(
        labels.CRON_PAUSED,
        option_types.BOOLEAN,
        Scope.SCHEDULE,
        "Suspend the schedule; runs that are due in the meantime are skipped",
        default="false",
        example="true",
        requires="schedule",
        traits=Trait.NONE,
    )

    invalid: Mapping[Option, str]
    """Stored label values that cannot be parsed. Early releases did not validate all options."""
    used: tuple[Option, ...] = ()
    """The options that are invalid or differ from their defaults."""


OPTIONS: Final[Mapping[str, Option]] = {
    entry.name: entry.metadata["define"](entry.name)
    for entry in fields(ServiceOptions)
    if entry.metadata
}
BY_LABEL: Final[Mapping[str, Option]] = {option.label: option for option in OPTIONS.values()}
ENV_FORMAT_2_OWNER: Final = "requires-swarmd-0.6"
"""The owner in the reference to a secret that is read in format 2; see `secret_env`."""
DEFAULTS: Final[Mapping[str, Any]] = {
    name: option.default_value for name, option in OPTIONS.items()
}


def of_service(spec: api.ServiceSpec) -> ServiceOptions:
    """Return the options of a service. Never raises, so that stored services always load."""
    return from_labels(spec.annotations.labels, spec.task.container.labels)


def of_task(task: api.Task) -> ServiceOptions:
    """Return the options that a task was created with. Never raises; see `check_task`."""
    return from_labels(task.service_annotations.labels, task.spec.container.labels)


def from_labels(service: Mapping[str, str], container: Mapping[str, str]) -> ServiceOptions:
    """Return the options in a pair of service labels and container labels."""
    texts = {label: service[label] for label in service if label in BY_LABEL}
    for label in container:
        if label in BY_LABEL and BY_LABEL[label].scope is Scope.PROCESS and container[label]:
            texts[label] = container[label]
    return _parse(frozenset(texts.items()))


@functools.lru_cache(maxsize=256)  # the scheduler and the orchestrators read them for every task
def _parse(texts: frozenset[tuple[str, str]]) -> ServiceOptions:
    values, invalid = dict(DEFAULTS), {}
    for label, text in sorted(texts):
        option = BY_LABEL[label]
        try:
            values[option.name] = option.parse(text)
        except InvalidOptionError:
            invalid[option] = text
            if option.if_invalid is not None:
                values[option.name] = option.if_invalid
    values["data_directory"] |= bool(values["data_name"])
    values["pin"] |= values["data_directory"]
    used = tuple(
        option
        for name, option in OPTIONS.items()
        if values[name] != DEFAULTS[name] or option in invalid
    )
    return ServiceOptions(**values, invalid=invalid, used=used)


def set_option(spec: api.ServiceSpec, option: Option, text: str) -> None:
    """Set an option's label, or remove it if the text is empty."""
    container_labels = spec.task.container.labels
    if option.scope is Scope.PROCESS and option.label in container_labels:
        if text and container_labels[option.label] == text:
            return  # moving the label would replace the tasks
        del container_labels[option.label]
    if text:
        spec.annotations.labels[option.label] = text
    else:
        spec.annotations.labels.pop(option.label, None)


def errors(spec: api.ServiceSpec) -> Iterator[InvalidOptionError]:
    """Yield an error for each label with an invalid value."""
    service, container = dict(spec.annotations.labels), dict(spec.task.container.labels)
    for label in filter({*service, *container}.__contains__, BY_LABEL):
        option = BY_LABEL[label]
        for source in (service, container) if option.scope is Scope.PROCESS else (service,):
            if label in source:
                try:
                    option.parse(source[label])
                except InvalidOptionError as error:
                    yield error


def suggestion(label: str) -> str:
    """Return a hint to append to a message about an unknown label, or "" if none is similar."""
    spellings = {
        spelling: option.label
        for option in OPTIONS.values()
        for spelling in (option.label.removeprefix(PREFIX), option.name)
    }
    name = label[:_MAX_QUOTED_CHARS].partition(".")[2].lower()
    matches = difflib.get_close_matches(name, spellings, n=1)
    return f"; did you mean {spellings[matches[0]]}?" if matches else ""


def check_spec(spec: api.ServiceSpec, old: api.ServiceSpec | None = None) -> None:
    """Raise InvalidOptionError for an invalid value, unless the stored spec has it too."""
    stored = set() if old is None else set(map(str, errors(old)))
    for error in errors(spec):
        if str(error) not in stored:
            raise error


def check_task(task: api.Task) -> None:
    """Raise InvalidOptionError if a host process must not start because of an invalid option."""
    for option, text in of_task(task).invalid.items():
        if option.rejects_task:
            option.parse(text)


def in_use(values: ServiceOptions) -> list[Option]:
    """Return the options that are invalid or differ from their defaults."""
    return list(values.used)


def has_own_mounts(container: api.ContainerSpec) -> bool:
    """Return whether a host process has a read-only root, or mounts other than cluster volumes."""
    has_mounts = any(mount.type != api.Mount.CLUSTER for mount in container.mounts)
    return (has_mounts or container.read_only) and images.is_host(container.image)


def needing_swarmd(task: api.Task) -> list[Option]:
    """Return the options of a task that a node which runs only Docker Engine would ignore."""
    values = of_task(task)
    required = [OPTIONS["node_loss"]] if values.node_loss is NodeLoss.AT_MOST_ONE else []
    return required + [option for option in values.used if option.name in _ANY_ENGINE]


def task_settings(spec: api.ServiceSpec) -> dict[str, object]:
    """Return the option values that a task cannot change once it has started."""
    values, settings = of_service(spec), _engine_settings(spec)
    if values.node_loss is NodeLoss.AT_MOST_ONE:
        settings["node_loss_lease"] = values.node_loss_lease
    for name in _ANY_ENGINE:
        if (value := getattr(values, name)) != DEFAULTS[name]:
            settings[name] = value
    return settings


def _engine_settings(spec: api.ServiceSpec) -> dict[str, object]:
    if not images.is_host(spec.task.container.image):
        # The engine binds a host-mode port when it creates the container.
        text = spec.annotations.labels.get(labels.LISTEN, "")
        settings: dict[str, object] = {
            listening.key(port): address
            for port in spec.endpoint.ports
            if port.publish_mode == api.PortConfig.PublishMode.HOST
            and (address := listening.bind_address(text, port))
        }
        if of_service(spec).docker_socket is DockerSocket.ENGINE:
            settings["docker_socket"] = DockerSocket.ENGINE
        return settings
    values = of_service(spec)
    return {
        option.name: getattr(values, option.name)
        for option in in_use(values)
        if option.scope is Scope.PROCESS
    }
