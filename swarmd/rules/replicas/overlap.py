"""Decide whether a replica may have two tasks at once. The manual's table comes from RULES."""

from collections.abc import Callable
from enum import Flag, auto
from typing import Final, NamedTuple

from swarmd import api
from swarmd.rules import defaults
from swarmd.rules.lifecycle import one_off
from swarmd.rules.replicas import traits
from swarmd.rules.replicas.traits import Trait, Traits
from swarmd.rules.settings import options

EXIT_SECONDS: Final = 3.0
"""How long after its stop signal an unhealthy task counts as hung."""
_LONG_GRACE_SECONDS: Final = 10.0


class Occasion(Flag):
    """A reason for a replica to have two tasks."""

    PREPARE = auto()
    """The old task runs while a node gets the new one's image or files."""
    START_FIRST = auto()
    """The update order is start-first."""
    BY_DEFAULT = auto()
    """Clients choose start-first, because the service has a domain or a published port."""
    HUNG = auto()
    """An unhealthy task does not exit after its stop signal."""
    CHILDREN = auto()
    """The main process has exited, and its children are still stopping."""


class Rule(NamedTuple):
    """A row of the table."""

    description: str
    applies: Callable[[Traits], bool]
    forbids: Occasion


def _has(flags: Trait) -> Callable[[Traits], bool]:
    return lambda own: own.has(flags)


RULES: Final = (
    Rule(
        "It is a job, or has data without `shared_data`",
        lambda own: own.must_finish,
        Occasion.BY_DEFAULT | Occasion.HUNG | Occasion.CHILDREN,
    ),
    Rule(
        "It has a data or state directory, without `shared_data`",
        lambda own: own.locks_data,
        Occasion.START_FIRST,
    ),
    Rule(
        "It has local data, and a port or `--replicas-max-per-node` may leave no room beside it",
        _has(Trait.FILLS_NODE),
        Occasion.START_FIRST,
    ),
    Rule(
        "It is a run of a migration or scheduled job",
        _has(Trait.EXCLUSIVE_RUN),
        Occasion.START_FIRST | Occasion.HUNG,
    ),
    Rule("Its `node_loss` is `at-most-one`", _has(Trait.AT_MOST_ONE), Occasion.START_FIRST),
    Rule(
        "Its `node_loss` is not `replace`",
        _has(Trait.NODE_LOSS_POLICY),
        Occasion.BY_DEFAULT | Occasion.HUNG | Occasion.CHILDREN,
    ),
    Rule(
        "It has a runtime directory",
        _has(Trait.RUNTIME_DIRECTORY),
        Occasion.BY_DEFAULT | Occasion.HUNG,
    ),
    Rule(
        "It has a cluster volume or generic resource",
        _has(Trait.ASSIGNED_RESOURCE),
        Occasion.PREPARE | Occasion.HUNG,
    ),
    Rule(
        "It has reservations or a host-mode port",
        _has(Trait.RESERVATION | Trait.HOST_PORT),
        Occasion.BY_DEFAULT,
    ),
    Rule(
        "It has a fixed host-mode port or IP address",
        _has(Trait.FIXED_HOST_PORT | Trait.FIXED_ADDRESS),
        Occasion.HUNG,
    ),
    Rule(
        "It is a host process without `auto_port` or `private_network`",
        lambda own: not own.has(Trait.OWN_PORT),
        Occasion.BY_DEFAULT,
    ),
    Rule("It is isolated, or has a private network", _has(Trait.FILTERED), Occasion.CHILDREN),
)
"""Every rule that applies counts."""


def allows(occasion: Occasion, *versions: Traits) -> bool:
    """Return whether tasks with these traits may overlap on the occasion."""
    relevant = (rule for rule in RULES if occasion in rule.forbids)
    return not any(rule.applies(own) for rule in relevant for own in versions)


def suits_start_first(spec: api.ServiceSpec) -> bool:
    """Return whether clients make start-first the default, so that updates fail no request."""
    is_site = bool(options.of_service(spec).domains)
    return is_site and allows(Occasion.BY_DEFAULT, traits.of_spec(spec))


def set_order(spec: api.ServiceSpec, kind: str, *, starts_first: bool) -> None:
    """Set the order of the `update` or `rollback` config, and create the config if necessary."""
    config = getattr(spec, kind)
    if not spec.HasField(kind):  # type: ignore[arg-type]
        config.parallelism = 1
    config.order = config.START_FIRST if starts_first else config.STOP_FIRST


def allows_early_replacement(task: api.Task) -> bool:
    """Return whether the spec allows replacing a hung task during a long grace period."""
    has_long_grace = defaults.stop_grace(task.spec) > _LONG_GRACE_SECONDS
    return has_long_grace and allows(Occasion.HUNG, traits.of_task(task))


def share_lock(task: api.Task, other: api.Task) -> bool:
    """Return whether two tasks with the same service name, slot and node exclude each other."""
    if one_off.is_one_off(task) or one_off.is_one_off(other):
        return False
    both = traits.of_task(task), traits.of_task(other)
    return all(own.has(traits.OWN_DIRECTORY) for own in both) and any(
        own.locks_data for own in both
    )
