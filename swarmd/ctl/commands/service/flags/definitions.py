"""Flag definitions for `service create` and `service update`, grouped as they appear in help.

Both SwarmKit's and Docker's flags are supported. SwarmKit's list flags are comma-separated and
replace the whole list. Docker's are repeatable, and add or remove entries on update (--env-add,
--env-rm). Creating a service is treated as adding entries to an empty spec.
"""

from collections.abc import Callable
from typing import Any, Final

import click

from swarmd.ctl.command_line.click_extensions import option_group
from swarmd.ctl.command_line.timeouts import OPTIONAL_TIMEOUT
from swarmd.ctl.completion import complete_files
from swarmd.ctl.values import PairStrings, Strings
from swarmd.rules.settings.options import OPTIONS, Option, Scope

Command = Callable[..., Any]
_Ratio: Final = click.FloatRange(min=0, max=1)


def _text(names: str, description: str, default: str | None = None) -> Command:
    help_text = f"{description} (default: {default})" if default else description
    return click.option(*names.split(), help=help_text)


def _list(names: str, description: str) -> Command:
    return click.option(*names.split(), type=Strings(), multiple=True, help=description)


def _pairs(names: str, description: str) -> Command:
    return click.option(*names.split(), type=PairStrings(), multiple=True, help=description)


def _repeatable(names: str, description: str) -> Command:
    """Define a flag that takes one value per occurrence and does not split on commas."""
    return click.option(*names.split(), multiple=True, help=description)


def _number(names: str, description: str, minimum: int = 0) -> Command:
    return click.option(*names.split(), type=click.IntRange(min=minimum), help=description)


def _switch(names: str, description: str) -> Command:
    long, *short = names.split()
    return click.option(f"{long}/--no-{long[2:]}", *short, default=None, help=description)


def _choice(names: str, description: str, *values: str, default: str = "") -> Command:
    help_text = f"{description} (default: {default})" if default else description
    return click.option(*names.split(), type=click.Choice(values), help=help_text)


def _service_option(option: Option) -> Command:
    if option.type.switch:
        return _switch(option.flag, f"{option.help} (disable with --no-{option.flag[2:]})")
    detail = f"default: {option.default}" if option.default else f"e.g. {option.example}"
    return (_repeatable if option.type.is_list else _text)(option.flag, f"{option.help} ({detail})")


def _service_options(scope: Scope) -> tuple[Command, ...]:
    return tuple(_service_option(option) for option in OPTIONS.values() if option.scope is scope)


def _rollout(kind: str, *actions: str) -> tuple[Command, ...]:
    return (
        _number(
            f"--{kind}-parallelism", f"Number of tasks in each {kind} batch (0 = all; default: 1)"
        ),
        _text(f"--{kind}-delay", f"Delay between {kind} batches", "0s"),
        _text(
            f"--{kind}-monitor", f"Time to watch each new task for failure during the {kind}", "5s"
        ),
        click.option(
            f"--{kind}-max-failure-ratio",
            type=_Ratio,
            help=f"Fraction of tasks that may fail during the {kind} (0 to 1)",
        ),
        _choice(
            f"--{kind}-on-failure --{kind}-failure-action",
            f"Action to take if the {kind} fails",
            *actions,
            default="pause",
        ),
        _choice(
            f"--{kind}-order",
            f"Task replacement order during the {kind}",
            "stop-first",
            "start-first",
            default="stop-first, or start-first for most services with domains",
        ),
    )


_PROCESS: Final = (
    _text("--name", "Service name"),
    _pairs("-l --label", "Service labels (key=value)"),
    _text("--image", "Container image, or `host` to run a host process"),
    _text("--hostname", "Container hostname"),
    _list("--command", "Override the image's entrypoint (comma-separated list)"),
    _text("--entrypoint", "Override the image's entrypoint (string with shell quoting)"),
    _list("--args", "Command arguments (comma-separated list)"),
    _pairs("-e --env", "Environment variables (key=value, or key to copy from your environment)"),
    _text("-w --workdir --dir dir", "Working directory"),
    _text("-u --user", "User to run as (user[:group])"),
    _switch("--tty -t", "Attach the standard streams to a pseudo-terminal"),
    _switch("--open-stdin", "Keep standard input open"),
    _switch("--read-only", "Mount the root filesystem read-only"),
    _switch("--init", "Run an init process in the container to reap zombies"),
    _text("--stop-signal", "Signal sent to stop a task"),
    _text("--stop-grace-period", "Time to wait for a task to stop before killing it", "10s"),
    _choice("--isolation", "Isolation mode for Windows containers", "default", "process", "hyperv"),
    _text(
        "--credential-spec",
        "Windows credential spec (file://NAME, registry://NAME or config://NAME)",
    ),
    click.option(
        "--oom-score-adj",
        type=click.IntRange(-1000, 1000),
        help="OOM score adjustment (-1000 to 1000)",
    ),
    _repeatable("--cap-add", "Linux capabilities to add"),
    _repeatable("--cap-drop", "Linux capabilities to drop"),
    _repeatable("--security-opt", "Security options (no-new-privileges[=false])"),
)
_HEALTH: Final = (
    _text("--health-cmd", "Shell command that checks a task's health"),
    _text("--health-interval", "Time between health checks", "30s"),
    _text("--health-timeout", "Timeout for each health check", "30s"),
    _number("--health-retries", "Consecutive failures before a task is unhealthy (default: 3)"),
    _text("--health-start-period", "Startup period during which failed checks are ignored", "0s"),
    _text("--health-start-interval", "Time between health checks during the start period", "5s"),
    click.option(
        "--no-healthcheck",
        is_flag=True,
        default=None,
        help="Disable health checks, including the image's",
    ),
)
_RESOURCES: Final = (
    _text(
        "--memory-reservation --reserve-memory memory_reservation", "Reserved memory (e.g. 512m)"
    ),
    _text("--memory-limit --limit-memory memory_limit", "Memory limit (e.g. 512m)"),
    _text("--cpu-reservation --reserve-cpu cpu_reservation", "Reserved CPU cores (e.g. 0.5)"),
    _text("--cpu-limit --limit-cpu cpu_limit", "CPU limit in cores (e.g. 0.5)"),
    _number("--pids-limit --limit-pids pids_limit", "Maximum processes per task (0 = unlimited)"),
    _text("--memory-swap", "Swap limit (e.g. 1g; -1 = unlimited); requires a memory limit"),
    _number("--memory-swappiness", "Swappiness (0 to 100; -1 = engine default)", minimum=-1),
    _text("--generic-resources", "Reserved generic resources (e.g. gpu=3,fpga=1)"),
)
_PLACEMENT: Final = (
    _number("--replicas", "Number of replicas, or of completions for a job (default: 1)"),
    _number("--max-concurrent", "Maximum concurrent tasks for a job (default: --replicas)"),
    _number("--replicas-max-per-node", "Maximum replicas per node (0 = unlimited)"),
    _list("--constraint", "Placement constraints (e.g. node.labels.key==value)"),
    _choice(
        "--restart-condition",
        "When to restart a task that exits",
        "none",
        "failure",
        "on-failure",
        "any",
        default="any",
    ),
    _text("--restart-delay", "Delay between restarts", "5s; none for host processes"),
    _number("--restart-max-attempts", "Maximum restart attempts (0 = unlimited)"),
    _text("--restart-window", "Period over which restart attempts are counted", "0s"),
    *_rollout("update", "pause", "continue", "rollback"),
    *_rollout("rollback", "pause", "continue"),
)
_IO: Final = (
    _list("--ports", "Ports to publish in host mode (name:port[/protocol][:node port])"),
    _choice("--endpoint-mode", "Service discovery mode", "vip", "dnsrr", default="vip"),
    _list("--bind", "Bind mounts (source:target[:ro])"),
    _list("--volume", "Anonymous volume mounts (target)"),
    _repeatable("--tmpfs", "Tmpfs mount (target[:size=64m,mode=1777,…])"),
    _list("--npipe", "Named-pipe mounts (source:target)"),
    _text("--log-driver", "Log driver"),
    _pairs("--log-opt", "Log driver options (key=value)"),
    click.option(
        "--with-registry-auth",
        is_flag=True,
        help="Send your `docker login` credentials to the nodes",
    ),
    click.option(
        "--no-resolve-image",
        is_flag=True,
        help="Do not pin the image tag to a digest (same as SWARM_RESOLVE_IMAGE=never)",
    ),
)
_SHARED: Final = (
    *option_group("General", *_PROCESS),
    *option_group("Placement, restarts and updates", *_PLACEMENT, *_service_options(Scope.SERVICE)),
    *option_group(Scope.PROCESS.value, *_service_options(Scope.PROCESS)),
    *option_group(Scope.SCHEDULE.value, *_service_options(Scope.SCHEDULE)),
    *option_group("Resources", *_RESOURCES),
    *option_group("Health checks", *_HEALTH),
    *option_group("Ports, mounts and logging", *_IO),
)

# Docker's list flags, as (noun, syntax). `create` has --X; `update` has --X-add and --X-rm.
_LISTS: Final = {
    "container-label": ("container labels", "key=value"),
    "dns": ("DNS servers", "IP address"),
    "dns-option": ("DNS resolver options", "e.g. ndots:2"),
    "dns-search": ("DNS search domains", "e.g. example.com"),
    "generic-resource": ("generic resources", "e.g. gpu=3"),
    "group": ("supplementary groups", "name or GID"),
    "host": ("/etc/hosts entries", "host:ip"),
    "mount": ("mounts", "type=volume,source=NAME,target=PATH,…"),
    "placement-pref": ("placement preferences", "e.g. spread=node.labels.zone"),
    "publish": ("published ports", "8080:80, or published=8080,target=80,mode=host"),
    "sysctl": ("kernel parameters", "key=value"),
}
_REMOVED_BY: Final = {
    "container-label": " by key",
    "generic-resource": " by kind",
    "mount": " by target path",
    "publish": " by target port",
    "sysctl": " by key",
}
_SHORT_FLAGS: Final = {"publish": "-p "}

_CREATE: Final = (
    *(
        _repeatable(
            f"{_SHORT_FLAGS.get(name, '')}--{name} {name.replace('-', '_')}_add",
            f"Add {noun} ({syntax})",
        )
        for name, (noun, syntax) in _LISTS.items()
    ),
    click.option(
        "--mode",
        type=click.Choice(("replicated", "global", "replicated-job", "global-job")),
        help="Service mode (default: replicated, or replicated-job with --schedule)",
    ),
    _list("--ulimit ulimit_add", "Set ulimits (name=soft[:hard])"),
    click.option(
        "--env-file",
        multiple=True,
        shell_complete=complete_files,
        help="Read environment variables from a file",
    ),
    _list(
        "--secret secret_add", "Add secrets (name[:target], or source=NAME,target=FILE,mode=0400)"
    ),
    _list(
        "--config config_add", "Add configs (name[:target], or source=NAME,target=FILE,mode=0400)"
    ),
    _repeatable("--network network_add", "Attach to networks (name, or name=NAME,alias=NAME)"),
)

_UPDATE: Final = (
    *(
        _repeatable(f"--{name}-add", f"Add {noun} ({syntax})")
        for name, (noun, syntax) in _LISTS.items()
    ),
    *(
        _repeatable(f"--{name}-rm", f"Remove {noun}{_REMOVED_BY.get(name, '')}")
        for name, (noun, _) in _LISTS.items()
    ),
    _repeatable("--label-add", "Add service labels (key=value)"),
    _repeatable("--label-rm", "Remove service labels by key"),
    _repeatable("--env-add", "Add or change environment variables (key=value)"),
    _repeatable("--env-rm", "Remove environment variables by name"),
    _repeatable("--constraint-add", "Add placement constraints"),
    _repeatable("--constraint-rm", "Remove placement constraints"),
    _list("--ulimit", "Replace all ulimits (name=soft[:hard])"),
    _list("--ulimit-add", "Add ulimits (name=soft[:hard])"),
    _list("--ulimit-rm", "Remove ulimits by name"),
    _list(
        "--add-secret --secret-add secret_add",
        "Add secrets (name[:target], or source=NAME,target=FILE,mode=0400)",
    ),
    _list("--rm-secret --secret-rm secret_rm", "Remove secrets"),
    _list(
        "--add-config --config-add config_add",
        "Add configs (name[:target], or source=NAME,target=FILE,mode=0400)",
    ),
    _list("--rm-config --config-rm config_rm", "Remove configs"),
    _text("--network", "Replace all networks with this network"),
    _repeatable("--network-add", "Add networks (name, or name=NAME,alias=NAME)"),
    _repeatable("--network-rm", "Remove networks"),
    _list("--add-capability", "Add capabilities"),
    _list("--rm-capability", "Drop capabilities"),
    click.option("--force", is_flag=True, help="Replace the tasks even if nothing has changed"),
    click.option(
        "--rollback", is_flag=True, help="Roll back to the configuration before the last update"
    ),
)

_WAITING: Final = (
    click.option("-d", "--detach", is_flag=True, help="Do not wait for the service to converge"),
    click.option("-q", "--quiet", is_flag=True, help="Do not show progress"),
    OPTIONAL_TIMEOUT,
)


def _combine(options: tuple[Command, ...]) -> Callable[[Command], Command]:
    def add(command: Command) -> Command:
        for option in reversed(options):
            command = option(command)
        return command

    return add


wait_options: Final = _combine(_WAITING)
create_options: Final = _combine(_SHARED + option_group("Additional settings", *_CREATE) + _WAITING)
update_options: Final = _combine(_SHARED + option_group("Incremental changes", *_UPDATE) + _WAITING)
