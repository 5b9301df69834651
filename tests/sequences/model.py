"""The state that the user expects. It follows the manual, and imports nothing of the product."""

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple, Self

STACK: Final = ("db", "migrate", "nightly", "web", "worker")
SITE: Final = ("queue", "mailer")
"""The programs of the supervisord.conf."""
REPLICAS: Final = {"bot": 1, "db": 1, "migrate": 0, "nightly": 0, "web": 2, "worker": 2}


class Replica(NamedTuple):
    name: str
    slot: int
    release: str

    def belongs_to(self, target: str) -> bool:
        return self.name in names_of(target) and slot_of(target) in (None, self.slot)


def names_of(target: str) -> tuple[str, ...]:
    """Return the services of a target such as `shop`, `shop_web`, `web` or `web.2`."""
    stacks = {"shop": STACK, "site": SITE}
    return stacks.get(target, (target.removeprefix("shop_").partition(".")[0],))


def slot_of(target: str) -> int | None:
    return int(target.partition(".")[2]) if "." in target else None


def describe(replicas: Iterable[Replica]) -> str:
    words = (f"{name}.{slot}={release}" for name, slot, release in sorted(replicas))
    return " ".join(words) or "nothing"


class Node(enum.Enum):
    BACKGROUND = enum.auto()
    FOREGROUND = enum.auto()
    STOPPED = enum.auto()


@dataclass(frozen=True)
class Service:
    release: str
    replicas: int
    is_stopped: bool = False
    stopped_slots: frozenset[int] = frozenset()
    canary: str | None = None
    previous: str | None = None
    """The release that a rollback restores, if that is known."""
    has_new_secret: bool = False
    """Whether its last change was a secret update, after which its rollback is not modeled."""


@dataclass(frozen=True)
class World:
    """One possible state. After an interrupted command, there can be several."""

    services: Mapping[str, Service] = field(default_factory=dict)
    node: Node = Node.BACKGROUND
    dead: frozenset[Replica] = frozenset()
    """The replicas that have ended while the node is stopped, or that only a boot starts again."""
    previous: Mapping[str, str] | None = None
    """The releases that a rollback of the stack restores, if they are known."""
    is_undone: bool = False
    """Whether the last deployment failed, so that a rollback of the stack changes nothing."""
    is_canary_last: bool = True
    """False if the stack has had another release since its active canary began."""

    @property
    def releases(self) -> dict[str, str]:
        """The releases of the stack's services."""
        return {name: service.release for name, service in self.select("shop").items()}

    def select(self, target: str) -> dict[str, Service]:
        return {name: self.services[name] for name in names_of(target) if name in self.services}

    def running(self, target: str = "") -> list[Replica]:
        replicas = {
            Replica(name, slot, service.canary if service.canary and slot == 1 else service.release)
            for name, service in self.services.items()
            for slot in range(1, service.replicas + 1)
            if not service.is_stopped and slot not in service.stopped_slots
        }
        return sorted(
            each for each in replicas - self.dead if not target or each.belongs_to(target)
        )

    def with_services(self, target: str, **changes) -> Self:
        changed = {name: replace(old, **changes) for name, old in self.select(target).items()}
        return replace(self, services={**self.services, **changed})

    def with_node(self, node: Node) -> Self:
        return replace(self, node=node, dead=self.dead if node is Node.STOPPED else frozenset())

    def without_history(self) -> Self:
        services = {name: replace(old, previous=None) for name, old in self.services.items()}
        return replace(self, services=services, previous=None, is_undone=False)
