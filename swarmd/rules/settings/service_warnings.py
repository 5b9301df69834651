"""Warnings about valid settings of a service or its networks that have no effect or are unsafe.

swarmctl, Compose files and the Engine API all report them.
"""

from collections.abc import Iterator
from typing import Final

from swarmd import api
from swarmd.api import images, networks, times
from swarmd.rules import labels
from swarmd.rules.lifecycle import health_checks
from swarmd.rules.networking import listening
from swarmd.rules.releases import artifacts
from swarmd.rules.replicas import traits
from swarmd.rules.runtime import log_drivers
from swarmd.rules.settings import options, spec_defaults
from swarmd.rules.settings.options import Scope

_DOCKER_RESTART_SECONDS: Final = 5
_MTU: Final = "com.docker.network.driver.mtu"
_NETWORK_OPTIONS: Final = (
    networks.CARRIER,
    networks.ENCRYPTED,
    _MTU,
    "com.docker.network.driver.overlay.vxlanid_list",
)
_OWN_LABELS: Final = frozenset(
    {
        labels.KEPT_DEFAULTS,
        labels.STOPPED,
        labels.STARTED_BY,
        labels.ENV_FILE_NAMES,
        labels.FILES_NODE,
        labels.RELEASE_LINK,
        labels.IMAGE_ID,
        labels.IMAGE_TAG,
        labels.REPLACED_IMAGES,
    }
)


def of_spec(spec: api.ServiceSpec, *, has_default_zone: bool = False) -> list[str]:
    """Return one message for each setting that is ignored or unsafe."""
    checks = [_labels, _options, _bind_addresses, _placement, _restart, _rollback, _container]
    if has_default_zone or not spec_defaults.TIME_ZONE.read(spec):
        checks.append(_schedule)
    if images.is_host(spec.task.container.image):
        checks += [_host_process, _sandbox, _setup_variables]
    return [warning for check in checks for warning in check(spec)]


def of_network(network: api.Network) -> Iterator[str]:
    """Yield one message for each setting that the driver of a created network ignores."""
    if networks.driver(network) != networks.NODES:
        return  # Docker Engines interpret the settings themselves
    spec = network.spec
    if spec.ipv6_enabled:
        yield "IPv6 is ignored: swarmd's overlay networks only support IPv4"
    if spec.network:
        yield "config-from is ignored: only Docker Engine networks support it"
    for name in sorted(spec.driver_config.options.keys() - _NETWORK_OPTIONS):
        yield f"driver option {name!r} is ignored; supported: {', '.join(_NETWORK_OPTIONS)}"
    if not (mtu := spec.driver_config.options.get(_MTU, "0")).isdecimal():
        yield f"MTU {mtu!r} is ignored: it must be a number"
    for name in sorted(spec.ipam.driver.options):
        yield f"IPAM option {name!r} is ignored: the default IPAM driver has no options"


def _labels(spec: api.ServiceSpec) -> Iterator[str]:
    service, container = spec.annotations.labels, spec.task.container.labels
    for label in sorted({*service, *container} - _OWN_LABELS):
        option = options.BY_LABEL.get(label)
        if option is None:
            if (
                label.lower().startswith(options.PREFIX)
                or label.replace("swarm.", options.PREFIX) in options.BY_LABEL
            ):
                yield f"unknown option {label} is ignored{options.suggestion(label)}"
        elif not (service.get(label) or container.get(label)):
            yield f"{label} is ignored because its value is empty"
        elif not container.get(label) or container[label] == service.get(label):
            continue
        elif option.scope is not Scope.PROCESS:
            yield (
                f"{label} is ignored as a container label; set it as a service label"
                " (--label, or deploy.labels in a Compose file)"
            )
        elif label in service:
            yield (
                f"service label {label} is ignored because a container label overrides it;"
                f" use {option.flag} to replace both"
            )


def _options(spec: api.ServiceSpec) -> Iterator[str]:
    yield from map(str, options.errors(spec))
    values = options.of_service(spec)
    for option in options.in_use(values):
        name = f"{option.label} ({option.flag})"
        if option.scope is Scope.PROCESS and not images.is_host(spec.task.container.image):
            yield f"{name} is ignored: it only applies to host processes"
        elif option.requires and not getattr(values, option.requires):
            yield f"{name} is ignored without {options.OPTIONS[option.requires].label}"


def _bind_addresses(spec: api.ServiceSpec) -> Iterator[str]:
    ports = {listening.key(port): port for port in spec.endpoint.ports}
    values = options.of_service(spec)
    shares_network = images.is_host(spec.task.container.image) and not values.private_network
    for key, address in values.listen.items():
        if key not in ports:
            yield f"{labels.LISTEN} is ignored for port {key}, which the service does not publish"
        elif address in listening.WILDCARD_ADDRESSES or not shares_network:
            continue
        elif ports[key].protocol == api.PortConfig.SCTP:
            yield (
                f"port {key} is not restricted to {address}: only TCP and UDP are filtered for a"
                " host process, so configure the address in the program"
            )
        elif ports[key].publish_mode == api.PortConfig.PublishMode.HOST:
            yield (
                f"port {key} is not restricted to {address} on nodes without overlay networking:"
                " a host process opens the port itself, so configure the address in the program"
            )


def _placement(spec: api.ServiceSpec) -> Iterator[str]:
    if spec.WhichOneof("mode") not in ("global", "global_job"):
        return
    reason = "a global service runs one task on every eligible node"
    if spec.task.placement.preferences:
        yield f"placement preferences are ignored: {reason}"
    if spec.task.placement.max_replicas:
        yield f"the maximum number of replicas per node is ignored: {reason}"


def _restart(spec: api.ServiceSpec) -> Iterator[str]:
    policy = spec.task.restart
    if policy.condition == api.RestartPolicy.NONE:
        # Docker's clients send the default delay with every policy.
        has_delay = times.seconds(policy.delay) not in (0, _DOCKER_RESTART_SECONDS)
        if has_delay or policy.max_attempts or policy.window.ByteSize():
            yield "restart delay, max attempts and window are ignored: the condition is none"
    elif policy.window.ByteSize() and not policy.max_attempts:
        yield "the restart window is ignored without a maximum number of attempts"


def _schedule(spec: api.ServiceSpec) -> Iterator[str]:
    zone = spec_defaults.TIME_ZONE.read(spec) or "UTC"
    differs = any(item.startswith("TZ=") and zone not in item for item in spec.task.container.env)
    if differs and spec_defaults.has_calendar(spec):
        yield (
            f"TZ does not apply to the schedule, which is in {zone}: set --schedule-timezone, or"
            " schedule_timezone in a Compose file"
        )


def _rollback(spec: api.ServiceSpec) -> Iterator[str]:
    config = spec.rollback
    if spec.HasField("rollback") and spec.WhichOneof("mode") in ("replicated_job", "global_job"):
        yield "the rollback configuration is ignored: jobs have no rolling updates"
    elif config.failure_action == api.UpdateConfig.ROLLBACK:
        yield 'the rollback failure action "rollback" is ignored: a failed rollback pauses'
    if min(times.seconds(config.delay), times.seconds(config.monitor)) < 0:
        yield "a negative rollback delay or monitor period is ignored"


def _container(spec: api.ServiceSpec) -> Iterator[str]:
    container = spec.task.container
    health = container.healthcheck
    # A container without a command of its own inherits the image's health check.
    is_built_in = health_checks.has_built_in(options.of_service(spec))
    has_other = is_built_in or not images.is_host(container.image)
    is_off = health.test[0] == "NONE" if health.test else not has_other
    if is_off and is_built_in:
        yield "the HTTP or TCP health check is ignored: health checks are disabled"
    periods = (health.interval, health.timeout, health.start_period, health.start_interval)
    if is_off and (health.retries or any(map(times.seconds, periods))):
        yield "health check settings are ignored without a health check command"
    if times.seconds(container.stop_grace_period) < 0:
        yield "a negative stop grace period is not supported; use 0s to kill tasks immediately"
    if any(network.driver_attachment_opts for network in spec.task.networks):
        yield "driver options of a network attachment are ignored, except on Docker Engine nodes"


def _setup_variables(spec: api.ServiceSpec) -> Iterator[str]:
    values = options.of_service(spec)
    if (release := artifacts.of_service(spec)) and release.inputs and not values.secret_env_file:
        names = values.artifact_setup_env - dict(values.secret_env).keys()
        for name in sorted(names - dict(release.inputs.variables).keys()):
            yield f"the setup command does not get {name}: the service does not set that variable"


def _sandbox(spec: api.ServiceSpec) -> Iterator[str]:
    if options.of_service(spec).sandbox and not spec.task.container.user:
        yield "the sandboxed program runs as root and can read root's files in /etc; set its user"


def _host_process(spec: api.ServiceSpec) -> Iterator[str]:
    if spec.task.container.init.value:
        yield "init is ignored: it only applies to containers"
    starts_first = api.UpdateConfig.START_FIRST in (spec.update.order, spec.rollback.order)
    if starts_first and traits.of_spec(spec).locks_data:
        yield (
            "start-first is ignored: a replica locks its data and state directories; use"
            " stop-first, or --shared-data if two processes can safely use the same data"
        )
    driver = spec.task.log_driver
    supported = log_drivers.OPTIONS.get(driver.name)
    for name in sorted(driver.options):
        if driver.name == "none":
            yield f"log option {name} is ignored: the log driver is none"
        elif supported and name not in supported:
            names = f"{', '.join(supported[:-1])} and {supported[-1]}"
            yield f"log option {name} is ignored: host processes support {names}"
    for port in () if options.of_service(spec).private_network else spec.endpoint.ports:
        is_mapped = port.published_port not in (0, port.target_port)
        if is_mapped and port.publish_mode == api.PortConfig.PublishMode.HOST:
            yield (
                f"port {port.published_port} is not forwarded to {port.target_port}: in host mode,"
                " a host process is only reachable on the port that it listens on"
            )
