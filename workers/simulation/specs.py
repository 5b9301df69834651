"""Random node, network and service specs that cover all service modes and placement options."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.api.networks import NODES
from swarmd.common import ids
from swarmd.rules import defaults
from swarmd.rules.labels import CRON
from swarmd.rules.scheduling import resources
from swarmd.rules.settings import options
from workers.manager.common.ipam.subnets import VXLAN_IDS
from workers.simulation import node_loss, timing
from workers.simulation.engine import PORT

_GIB: Final = 1 << 30
_NANO: Final = 1_000_000_000
ZONES: Final = ("a", "b")
_CONSTRAINTS: Final = (
    "node.labels.zone==a",
    "node.labels.zone==b",
    "node.labels.zone!=a",
    "node.labels.disk==ssd",
    "node.labels.nobody==has",
)
INGRESS: Final = "ingress"
_NETWORK: Final = "front"
_SMALL_PREFIX_LENGTH: Final = 28  # 13 addresses, few enough to run out
_PORTS: Final = (8080, 8081)
_Update = api.UpdateConfig
_Condition = api.RestartPolicy.RestartCondition


def cluster(rng: Random) -> api.Cluster:
    """Return a cluster with a small task history limit."""
    return api.Cluster(
        id=ids.new_id(rng),
        spec=api.ClusterSpec(
            annotations=api.Annotations(name=defaults.CLUSTER_NAME),
            orchestration=api.OrchestrationConfig(
                task_history_retention_limit=rng.choice((0, 1, 2, 5))
            ),
            dispatcher=api.DispatcherConfig(heartbeat_period=times.duration(5)),
        ),
    )


def networks() -> Iterator[api.Network]:
    """Yield the initial networks, which are large enough for all tasks."""
    for number, name in enumerate((_NETWORK, INGRESS)):
        config = api.IPAMConfig(subnet=f"10.7.{number}.0/24", gateway=f"10.7.{number}.1")
        yield api.Network(
            id=name,
            spec=api.NetworkSpec(annotations=api.Annotations(name=name), ingress=name == INGRESS),
            driver_state=api.Driver(name=NODES, options={VXLAN_IDS: str(4096 + number)}),
            ipam=api.IPAMOptions(driver=api.Driver(name="default"), configs=[config]),
        )


def node(rng: Random, number: int) -> api.Node:
    """Return an accepted node that has not connected yet."""
    total = api.Resources(
        nano_cpus=rng.choice((1, 2, 4)) * _NANO,
        memory_bytes=rng.choice((1, 4)) * _GIB,
        generic=resources.parse(rng.choice(("gpu=one,gpu=two,fpga=2", "fpga=1"))),
    )
    return api.Node(
        id=ids.new_id(rng),
        spec=api.NodeSpec(
            annotations=api.Annotations(labels=labels(rng)),
            desired_role=api.NodeRole.WORKER,
            membership=api.NodeSpec.Membership.ACCEPTED,
        ),
        description=api.NodeDescription(
            hostname=f"host{number}",
            platform=api.Platform(architecture="x86_64", os="linux"),
            resources=total,
        ),
        role=api.NodeRole.WORKER,
    )


def labels(rng: Random) -> dict[str, str]:
    node_labels = {"zone": rng.choice(ZONES)}
    if rng.random() < 0.5:  # noqa: PLR2004
        node_labels["disk"] = "ssd"
    return node_labels


@dataclass(slots=True)
class Inventory:
    """The IDs of objects that services can use, by name. A secret or config contains its name."""

    secrets: dict[str, str] = field(default_factory=dict)
    configs: dict[str, str] = field(default_factory=dict)
    networks: dict[str, str] = field(default_factory=lambda: {_NETWORK: _NETWORK})
    services: list[str] = field(default_factory=list)
    """Service names, oldest first, including removed services."""


def service(rng: Random, name: str, inventory: Inventory) -> api.ServiceSpec:
    """Return a random valid service spec."""
    mode = rng.choice(("replicated",) * 3 + ("global", "global", "replicated_job", "global_job"))
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    _set_mode(spec, mode, rng)
    change(rng, spec, inventory)
    return spec


def change(rng: Random, spec: api.ServiceSpec, inventory: Inventory) -> None:
    """Randomize everything in a spec except its name and mode."""
    mode, name = spec.WhichOneof("mode") or "", spec.annotations.name
    older = inventory.services
    timing.choose(rng, spec, older[: older.index(name)] if name in older else older)
    if mode == "replicated" and _flip(rng, 0.3):
        spec.annotations.labels[options.OPTIONS["pin"].label] = "true"
    node_loss.choose_policy(rng, spec)
    spec.task.CopyFrom(_task_spec(rng, list(inventory.networks.values())))
    if mode == "replicated" and _flip(rng, 0.3):
        spec.annotations.labels[options.OPTIONS["auto_rebalance"].label] = "true"
    if int(spec.task.container.command[1]) % 4 == 0 and CRON not in spec.annotations.labels:
        spec.annotations.labels[options.OPTIONS["run_at_boot"].label] = "true"
    _add_references(rng, spec.task.container, inventory)
    _publish(rng, spec, job=mode.endswith("job"))
    spec.task.container.dir = f"/srv/{name}"
    if not mode.endswith("job") and _flip(rng, 0.5):
        _add_health_check(rng, spec)
    spec.ClearField("update")
    spec.ClearField("rollback")
    if mode in ("replicated", "global"):
        if _flip(rng, 0.8):
            spec.update.CopyFrom(_update_config(rng))
        if _flip(rng, 0.5):
            spec.rollback.CopyFrom(_update_config(rng))
    if _flip(rng, 0.3):
        _set_mode(spec, mode, rng)


def _publish(rng: Random, spec: api.ServiceSpec, *, job: bool) -> None:
    spec.ClearField("endpoint")
    if _flip(rng, 0.25):
        port = rng.choice(_PORTS)
        spec.endpoint.ports.add(
            published_port=port, target_port=PORT, publish_mode=api.PortConfig.PublishMode.HOST
        )
    elif not job and _flip(rng, 0.4):
        spec.endpoint.ports.add(target_port=PORT)
        if spec.task.container.image == "host":
            options.set_option(spec, options.OPTIONS["auto_port"], "auto")


def _add_health_check(rng: Random, spec: api.ServiceSpec) -> None:
    container = spec.task.container
    check = container.healthcheck
    check.interval.seconds, check.timeout.seconds, check.retries = 3, 1, rng.choice((1, 2))
    if _flip(rng, 0.5):
        check.test[:] = ["CMD", "/bin/check"]
    else:
        options.set_option(spec, options.OPTIONS["health_http"], f"{PORT}/up")
    if _flip(rng, 0.4):
        options.set_option(spec, options.OPTIONS["health_action"], "withdraw")
    if _flip(rng, 0.2):
        container.stop_grace_period.seconds = 20


def scale(rng: Random, spec: api.ServiceSpec) -> None:
    """Choose a new task count, if the service mode has one."""
    _set_mode(spec, spec.WhichOneof("mode") or "", rng)


def _set_mode(spec: api.ServiceSpec, mode: str, rng: Random) -> None:
    match mode:
        case "replicated":
            spec.replicated.replicas = rng.choice((0, 1, 2, 3, 4))
        case "replicated_job":
            spec.replicated_job.total_completions = rng.choice((0, 1, 3, 5))
            spec.replicated_job.max_concurrent = rng.choice((0, 1, 2, 5))
        case "global":
            getattr(spec, "global").SetInParent()
        case _:
            spec.global_job.SetInParent()


def new_network(rng: Random, name: str) -> api.NetworkSpec:
    """Return a network spec that requests a small or a regular subnet from the pool."""
    spec = api.NetworkSpec(annotations=api.Annotations(name=name))
    spec.ipam.driver.name = "default"
    spec.ipam.configs.add(subnet=rng.choice((f"0.0.0.0/{_SMALL_PREFIX_LENGTH}", "0.0.0.0/24")))
    return spec


def _task_spec(rng: Random, networks: Sequence[str]) -> api.TaskSpec:
    variant = rng.randrange(1000)
    task = api.TaskSpec(container=api.ContainerSpec(image="host", command=["serve", str(variant)]))
    if variant % 3 == 0:
        task.container.image = rng.choice(("host", "busybox"))
        for target in rng.sample(networks, k=min(len(networks), rng.choice((1, 1, 2)))):
            task.networks.add(target=target)
    if _flip(rng, 0.3):
        task.placement.constraints.append(rng.choice(_CONSTRAINTS))
    if _flip(rng, 0.2):
        task.placement.preferences.add().spread.spread_descriptor = "node.labels.zone"
    if _flip(rng, 0.2):
        task.placement.max_replicas = rng.choice((1, 2))
    _reserve(task.resources.reservations, rng)
    if _flip(rng, 0.7):
        task.restart.CopyFrom(_restart_policy(rng))
    if _flip(rng, 0.1):
        task.force_update = rng.randrange(3)
    return task


def _add_references(rng: Random, container: api.ContainerSpec, inventory: Inventory) -> None:
    if inventory.secrets and _flip(rng, 0.3):
        name = rng.choice(list(inventory.secrets))
        container.secrets.add(
            secret_id=inventory.secrets[name], secret_name=name, file=api.FileTarget(name=name)
        )
    if inventory.configs and _flip(rng, 0.2):
        name = rng.choice(list(inventory.configs))
        container.configs.add(
            config_id=inventory.configs[name], config_name=name, file=api.FileTarget(name=name)
        )


def _reserve(reservations: Any, rng: Random) -> None:
    if _flip(rng, 0.4):
        reservations.nano_cpus = rng.choice((1, 2, 3)) * _NANO // 2
    if _flip(rng, 0.2):
        reservations.memory_bytes = _GIB // 2
    if _flip(rng, 0.2):
        kind = rng.choice(("gpu", "fpga"))
        reservations.generic.append(resources.discrete(kind, 1))


def _restart_policy(rng: Random) -> api.RestartPolicy:
    conditions = [_Condition.ANY, _Condition.ANY, _Condition.ON_FAILURE, _Condition.NONE]
    policy = api.RestartPolicy(condition=rng.choice(conditions))
    if _flip(rng, 0.8):
        policy.delay.CopyFrom(times.duration(rng.choice((0, 0, 0.5, 2))))
    if _flip(rng, 0.3):
        policy.max_attempts = rng.choice((1, 2, 4))
        if _flip(rng, 0.5):
            policy.window.CopyFrom(times.duration(10))
    return policy


def _update_config(rng: Random) -> api.UpdateConfig:
    config = api.UpdateConfig(
        parallelism=rng.choice((0, 1, 1, 2)),
        delay=times.duration(rng.choice((0, 0, 1))),
        failure_action=rng.choice(
            (
                _Update.FailureAction.PAUSE,
                _Update.FailureAction.CONTINUE,
                _Update.FailureAction.ROLLBACK,
            )
        ),
        max_failure_ratio=rng.choice((0, 0, 0.3)),
        order=rng.choice((_Update.UpdateOrder.STOP_FIRST, _Update.UpdateOrder.START_FIRST)),
    )
    if _flip(rng, 0.7):
        config.monitor.CopyFrom(times.duration(rng.choice((0, 1, 4))))
    return config


def _flip(rng: Random, probability: float) -> bool:
    return rng.random() < probability
