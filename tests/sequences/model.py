"""The state that the user expects. It follows the manual, and imports nothing of the product."""

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple, Self

STACK: Final = ("db", "migrate", "nightly", "web", "worker")
SITE: Final = ("queue", "mailer")
"""The programs of the supervisord.conf."""
REPLICAS: Final = {"bot": 1, "db": 1, "migrate": 0, "nightly": 0, "web": 2, "worker": 2}
FRONTS: Final = ("front", "portal")
TALLIES: Final = ("tally", "report")
_RENAMES: Final = (FRONTS, TALLIES, ("sender", "courier"))
RENAMED: Final = {old: new for names in _RENAMES for old, new in (names, names[::-1])}
"""The other name of each service of `crm` that the steps rename."""
CRM: Final = ("schema", "debug", *RENAMED)
CRM_JOBS: Final = ("schema", *TALLIES)
PERIOD_SECONDS: Final = 10
"""The time between two runs of the frequent schedule."""


class ViolationError(Exception):
    """The product contradicts the model. The first line names the rule."""


class Replica(NamedTuple):
    name: str
    slot: int
    release: str

    def belongs_to(self, target: str) -> bool:
        return self.name in names_of(target) and slot_of(target) in (None, self.slot)


def names_of(target: str) -> tuple[str, ...]:
    """Return the services of a target such as `shop`, `shop_web`, `web` or `web.2`."""
    stacks = {"shop": STACK, "site": SITE, "crm": CRM}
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


class Schedule(enum.Enum):
    RARE = "0 0 29 2 *"
    FREQUENT = f"*/{PERIOD_SECONDS} * * * * *"


@dataclass(frozen=True)
class Job:
    """A job of `books` or `crm`. The last three fields are not part of the Compose file."""

    name: str
    release: str
    schedule: Schedule | None = None
    is_paused: bool = False
    retries: int = 0
    runs_at_boot: bool = False
    follows_cache: bool = True
    """Whether it depends on `cache`, with `restart: true`."""
    had_schedule: bool = False
    is_stopped: bool = False
    may_have_failed: bool = False

    @property
    def is_due(self) -> bool:
        """Whether its schedule starts runs during the test."""
        return self.schedule is Schedule.FREQUENT and not (self.is_paused or self.is_stopped)

    @property
    def file(self) -> Self:
        return replace(self, had_schedule=False, is_stopped=False, may_have_failed=False)


@dataclass(frozen=True)
class Books:
    cache: str
    """The release of the stack's only long-running service."""
    jobs: Mapping[str, Job]
    """The keys are the targets of steps, which a rename does not change."""

    @property
    def file(self) -> Self:
        return replace(self, jobs={role: job.file for role, job in self.jobs.items()})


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
    """Whether the last deployment failed, so that a rollback of the stack is refused."""
    is_canary_last: bool = True
    """False if the stack has had another release since its active canary began."""
    has_migration_job: bool = True
    """False if `migrate` is an ordinary service, which runs once because `web` awaits it."""
    books: Books | None = None
    previous_books: Books | None = None
    """What a rollback of `books` restores, if that is known."""
    previous_shape: Mapping[str, str] | None = None
    """What a rollback of `crm` restores, if that is known."""

    @property
    def jobs(self) -> dict[str, Job]:
        """The jobs of `books` and `crm` by name."""
        jobs = {job.name: job for job in self.books.jobs.values()} if self.books else {}
        for name, service in self.select("crm").items():
            job = Job(name, service.release, is_stopped=service.is_stopped)
            if name in TALLIES:
                job = replace(job, schedule=Schedule.FREQUENT, had_schedule=True)
            if name in CRM_JOBS:
                jobs[name] = job
        return jobs

    @property
    def shape(self) -> dict[str, str]:
        """The releases of the services of `crm`."""
        return {name: service.release for name, service in self.select("crm").items()}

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
        unknown = dict.fromkeys(("previous", "previous_books", "previous_shape"))
        return replace(self, services=services, is_undone=False, **unknown)
