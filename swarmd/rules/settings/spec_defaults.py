"""The values that clients write into a spec if the user omits them. The manual has the same table.

They are written instead of implied, so that a stored spec keeps its meaning in every version.
A stack remembers its *kept* defaults in a label on each service, and the managers restore them if a
client omits them. A stack without that label is from 0.8.0 or from Docker's clients, and has none.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import Flag, auto
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, urlencode

from swarmd import api
from swarmd.api import images, services, times
from swarmd.common.environment import UNBUFFERED
from swarmd.rules import labels
from swarmd.rules.lifecycle import health_checks, reloads
from swarmd.rules.networking import domains
from swarmd.rules.releases.equivalence import keep_stored_form
from swarmd.rules.replicas import overlap, traits
from swarmd.rules.settings import options

Spec = api.ServiceSpec
Kept = Mapping[str, str]
"""A stack's values, by the name of their setting."""
FIRST_NODE: Final = "node"
"""Among a stack's values: the ID of the single server on which it was created."""
_CONTAINERS: Final = "containers"
_START_FIRST: Final = "start-first"


class Source(Flag):
    """The command that builds a spec."""

    NONE = 0
    START = auto()
    DEPLOY = auto()
    STACK_DEPLOY = auto()
    OTHER = auto()
    """`service create` and a supervisord.conf, which keep the meaning of their own tools."""
    FILES = DEPLOY | STACK_DEPLOY
    OWN = START | FILES
    ALL = OWN | OTHER


class Setting(NamedTuple):
    """A place in a spec. The empty value means that it is not set."""

    name: str
    read: Callable[[Spec], str]
    write: Callable[[Spec, str], None]


def _option(name: str) -> Setting:
    option = options.OPTIONS[name]

    def read(spec: Spec) -> str:
        own = spec.task.container.labels if option.scope is options.Scope.PROCESS else {}
        return own.get(option.label) or spec.annotations.labels.get(option.label, "")

    return Setting(name, read, lambda spec, value: options.set_option(spec, option, value))


def _variable(name: str) -> Setting:
    def read(spec: Spec) -> str:
        return next((item for item in spec.task.container.env if item.split("=")[0] == name), "")

    def write(spec: Spec, entry: str) -> None:
        variables = spec.task.container.env
        if entry:
            variables.insert(sum(item < entry for item in variables), entry)
        else:
            variables.remove(read(spec))

    return Setting(name, read, write)


def _order(kind: str) -> Setting:
    def read(spec: Spec) -> str:
        return _START_FIRST if getattr(spec, kind).order == api.UpdateConfig.START_FIRST else ""

    def write(spec: Spec, value: str) -> None:
        overlap.set_order(spec, kind, starts_first=bool(value))
        if getattr(spec, kind) == api.UpdateConfig(parallelism=1):
            spec.ClearField(kind)  # type: ignore[arg-type]

    return Setting(f"{kind}_order", read, write)


def _set_no_retries(spec: Spec, value: str) -> None:
    spec.task.ClearField("restart")
    if value:
        spec.task.restart.SetInParent()  # Its default condition is NONE.


def _read_grace(spec: Spec) -> str:
    container = spec.task.container
    is_set = container.HasField("stop_grace_period")
    return f"{times.seconds(container.stop_grace_period):g}" if is_set else ""


def _set_grace(spec: Spec, seconds: str) -> None:
    spec.task.container.ClearField("stop_grace_period")
    if seconds:
        spec.task.container.stop_grace_period.FromSeconds(int(seconds))


USER: Final = Setting(
    "user",
    lambda spec: spec.task.container.user,
    lambda spec, value: setattr(spec.task.container, "user", value),
)
TIME_ZONE: Final = _option("schedule_timezone")
KEEP_VOLUMES: Final = _option("keep_volumes")
UPDATE_ORDER: Final = _order("update")
ROLLBACK_ORDER: Final = _order("rollback")
_RESTART: Final = Setting(
    "restart_condition",
    lambda spec: "set" if spec.task.HasField("restart") else "",
    _set_no_retries,
)
_UNBUFFERED: Final = _variable(UNBUFFERED)
_IS_UNBUFFERED: Final = f"{UNBUFFERED}=1"
_GRACE: Final = Setting("stop_grace_period", _read_grace, _set_grace)
_WORKER_GRACE: Final = "30"  # Sidekiq returns its unfinished jobs to the queue after 25 seconds.


def _is_on_host_network(spec: Spec) -> bool:
    return bool(spec.task.networks) and not options.of_service(spec).private_network


def _has_unpinned_data(spec: Spec) -> bool:
    has_data = spec.HasField("replicated") and traits.local_data(traits.task_of(spec))
    return bool(has_data) and not options.of_service(spec).data_directory


def has_calendar(spec: Spec) -> bool:
    """Return whether the service has a schedule that depends on `schedule_timezone`."""
    schedule = options.of_service(spec).schedule
    return bool(schedule) and not schedule.startswith(("@every", "TZ=", "CRON_TZ="))


def _may_be_worker(spec: Spec) -> bool:
    """Exclude programs that can be found hung, which a long grace period would run twice."""
    values, is_checked = options.of_service(spec), health_checks.has_check(traits.task_of(spec))
    return not (is_checked or values.watchdog or services.is_job(api.Service(spec=spec)))


def _can_hand_over_port(spec: Spec) -> bool:
    is_checked_server = domains.own_ports(spec) and health_checks.has_check(traits.task_of(spec))
    own = traits.of_spec(spec)
    return bool(is_checked_server) and overlap.allows(overlap.Occasion.BY_DEFAULT, own)


class Default(NamedTuple):
    """A row of the table."""

    setting: Setting
    value: str | None
    """None if it depends on the server."""
    description: str
    applies: Callable[[Spec], bool]
    processes: Source
    containers: Source = Source.NONE
    reason: str = ""
    """Why the other commands lack it, if that is not to keep the meaning of their own tools."""
    risk: str = ""
    """For a kept default, what happens in a stack that was created without it."""

    @property
    def is_kept(self) -> bool:
        return bool(self.risk)


TABLE: Final = (
    Default(
        USER,
        None,
        "The account that runs the command on the server, or that ran `sudo`",
        lambda spec: not options.of_service(spec).data_from,
        Source.OWN,
        reason="An image names its own user.",
        risk="programs run as root",
    ),
    Default(
        _option("isolate"),
        "true",
        "`true`, so that other machines and stacks reach only the published ports",
        _is_on_host_network,
        Source.FILES,
        reason="Containers, and processes outside a stack's default network, always are.",
        risk="other machines can reach unpublished ports",
    ),
    Default(
        _option("artifact_read_only"),
        "true",
        "`true`, so that no program keeps its data in a release",
        lambda spec: options.of_service(spec).artifact is not None,
        Source.OWN,
        risk="files that a program writes into its release are lost at the next deployment",
    ),
    Default(
        _option("pin"),
        "true",
        "`true` for a replica with a local volume or path, so that it waits for its data",
        _has_unpinned_data,
        Source.FILES,
        Source.DEPLOY,
        reason="A program from `start` stays on its server anyway.",
        risk="a replica whose server is lost starts on another one without its data",
    ),
    Default(
        TIME_ZONE,
        None,
        "The server's time zone",
        has_calendar,
        Source.OWN,
        Source.DEPLOY,
        risk="schedules are in UTC, not in this server's time zone",
    ),
    Default(
        KEEP_VOLUMES,
        "true",
        "`true`, so that a replica's next container has its anonymous volumes",
        lambda _: True,
        Source.NONE,
        Source.DEPLOY,
    ),
    Default(
        _RESTART,
        "none",
        "`none` for a job without `run_at_boot`, so that a failed run is not repeated",
        lambda spec: (
            services.is_job(api.Service(spec=spec)) and not options.of_service(spec).run_at_boot
        ),
        Source.OWN,
        Source.START | Source.DEPLOY,
    ),
    Default(
        _UNBUFFERED,
        _IS_UNBUFFERED,
        "`1`, so that no output of Python is delayed or lost",
        lambda _: True,
        Source.OWN,
        reason="An image sets its own variables.",
    ),
    Default(
        _GRACE,
        _WORKER_GRACE,
        "`30s` for a service without a health check, so that a queue worker can return its jobs",
        _may_be_worker,
        Source.OWN,
        reason="Containers keep Docker's 10 seconds.",
    ),
    Default(
        UPDATE_ORDER,
        _START_FIRST,
        "`start-first` with a domain, if two copies can run at once",
        overlap.suits_start_first,
        Source.ALL,
        Source.ALL,
    ),
    Default(
        UPDATE_ORDER,
        _START_FIRST,
        "`start-first` with a published port and a health check, if two copies can run at once",
        _can_hand_over_port,
        Source.OWN,
        Source.DEPLOY,
    ),
    Default(
        ROLLBACK_ORDER,
        _START_FIRST,
        "The order of updates, with a domain",
        lambda spec: bool(UPDATE_ORDER.read(spec)) and overlap.suits_start_first(spec),
        Source.ALL,
        Source.ALL,
    ),
    Default(
        ROLLBACK_ORDER,
        _START_FIRST,
        "The order of updates",
        lambda spec: bool(UPDATE_ORDER.read(spec)) and not services.is_job(api.Service(spec=spec)),
        Source.OWN,
        Source.DEPLOY,
    ),
)
"""The rows apply in this order."""


def find_unset(spec: Spec, source: Source) -> Iterator[Default]:
    """Yield the command's defaults that the spec lacks. It may be changed between two of them."""
    is_process = images.is_host(spec.task.container.image)
    for row in TABLE:
        is_used = source & (row.processes if is_process else row.containers)
        if is_used and not row.setting.read(spec) and row.applies(spec):
            yield row


def new_kept(source: Source, server: Mapping[str, str]) -> Kept:
    """Return what a new stack remembers. Its files must set a value that `server` lacks."""
    values = {row.setting.name: row.value for row in TABLE if row.is_kept and row.value}
    return {**values, **server, **({_CONTAINERS: "true"} if source is Source.DEPLOY else {})}


def kept_by(stack: Iterable[Spec]) -> Kept | None:
    """Return what the services of a stack remember, or None if they have no kept defaults."""
    return next(filter(None, (read_kept(spec.annotations) for spec in stack)), None)


def read_kept(service: api.Annotations) -> Kept:
    return dict(parse_qsl(service.labels.get(labels.KEPT_DEFAULTS, ""), keep_blank_values=True))


def carry_over(spec: Spec, stored: Spec) -> None:
    """Keep a client that lacks a default from deleting volumes, or replacing or retrying tasks."""
    if KEEP_VOLUMES.read(stored) == "true" and not KEEP_VOLUMES.read(spec):
        KEEP_VOLUMES.write(spec, "true")
    is_other_client = kept_by([stored]) and not kept_by([spec])
    for setting, value in ((_UNBUFFERED, _IS_UNBUFFERED), (_GRACE, _WORKER_GRACE)):
        if is_other_client and setting.read(stored) == value and not setting.read(spec):
            setting.write(spec, value)
    has_no_retries = _RESTART.read(stored) and not stored.task.restart.ByteSize()
    is_job = services.is_job(api.Service(spec=spec))
    if is_other_client and is_job and has_no_retries and not _RESTART.read(spec):
        _RESTART.write(spec, "none")


def apply_kept(spec: Spec, kept: Kept | None) -> list[Default]:
    """Complete a spec of a stack, whichever client built it. Return the rows that lack a value."""
    if kept is None:
        return []
    spec.annotations.labels[labels.KEPT_DEFAULTS] = urlencode(sorted(kept.items()), safe="/")
    source = Source.DEPLOY if _CONTAINERS in kept else Source.STACK_DEPLOY
    rows = [row for row in find_unset(spec, source) if row.is_kept]
    for row in rows:
        row.setting.write(spec, kept.get(row.setting.name, ""))
    return [row for row in rows if row.setting.name not in kept]


def apply_others(spec: Spec, source: Source, explicit: Collection[str]) -> list[Setting]:
    """Write the defaults that no stack keeps, except for `explicit` settings, and return them."""
    written = []
    for row in find_unset(spec, source):
        if row.value and not row.is_kept and row.setting.name not in explicit:
            row.setting.write(spec, row.value)
            written.append(row.setting)
    return written


def postpone(spec: Spec, stored: Spec, written: Iterable[Setting]) -> None:
    """Remove the defaults that are new to a service, unless its tasks are replaced anyway."""
    kept = [row.setting for row in TABLE if row.is_kept]
    if not (new := [item for item in written if item not in kept and not item.read(stored)]):
        return
    earlier = Spec()
    earlier.CopyFrom(spec)
    for setting in new:
        setting.write(earlier, "")
    keep_stored_form(earlier, stored)
    if _starts_with(earlier) == _starts_with(stored):
        spec.CopyFrom(earlier)


def _starts_with(spec: Spec) -> object:
    """Return the settings whose change always replaces a task."""
    task = api.TaskSpec()
    task.CopyFrom(spec.task)
    task.ClearField("placement")
    task.container.ClearField("pull_options")
    for name in ("secrets", "configs") if reloads.is_configured(spec) else ():
        task.container.ClearField(name)
    return task, spec.endpoint, options.task_settings(spec)


def apply_to_program(spec: Spec, old: Spec | None, flags: Collection[str], zone: str) -> None:
    """Write the defaults of `start`. A program that exists gets those of the settings it gains."""
    for row in find_unset(spec, Source.START):
        value = zone if row.setting is TIME_ZONE else row.value
        if value and row.setting.name not in flags and not (old and row.applies(old)):
            row.setting.write(spec, value)


def starts_first(spec: Spec) -> bool:
    """Return whether start-first is the default of the command that has created the service."""
    is_own = not {labels.KEPT_DEFAULTS, labels.STARTED_BY}.isdisjoint(spec.annotations.labels)
    return overlap.suits_start_first(spec) or (is_own and _can_hand_over_port(spec))
