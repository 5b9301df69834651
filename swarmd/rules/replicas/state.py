"""The state of one replica. The manual's table comes from RULES."""

import math
from collections.abc import Callable
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import conditions, nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import StartReason, TaskLabel
from swarmd.api.tasks import Impairment
from swarmd.rules import defaults, supervisor_programs
from swarmd.rules.display import errors
from swarmd.rules.jobs.outcomes import describe_interruption
from swarmd.rules.lifecycle import moves, task_restarts
from swarmd.rules.replicas import failures, loops
from swarmd.rules.replicas.slots import Slot, may_restart

MIN_UPTIME_HINT: Final = "if it recycles itself, set --min-uptime below its shortest run"
STALL_SECONDS: Final = 300.0
"""The time allowed for what may be planned, such as a slow start, a migration or a reboot."""
_LONG_DELAY_SECONDS: Final = 60.0
_Task: Final = api.TaskState


class State(StrEnum):
    """The states of replicas and services, with the most severe first."""

    FAILING = "failing"
    FAILED = "failed"
    UNHEALTHY = "unhealthy"
    UNREACHABLE = "unreachable"
    OVERDUE = "overdue"
    PAUSED = "paused"
    PENDING = "pending"
    WAITING = "waiting"
    BACKOFF = "backoff"
    TERMINATING = "terminating"
    STARTING = "starting"
    ROLLING_BACK = "rolling back"
    UPDATING = "updating"
    RUNNING = "running"
    SCHEDULED = "scheduled"
    EXITED = "exited"
    COMPLETE = "complete"
    STOPPED = "stopped"


SEVERITY: Final = {state: rank for rank, state in enumerate(State)}
PROBLEMS: Final = frozenset(state for state in State if SEVERITY[state] <= SEVERITY[State.WAITING])
WORKING: Final = frozenset(
    {State.RUNNING, State.SCHEDULED, State.EXITED, State.COMPLETE, State.STOPPED}
)


class Cause(Enum):
    """The rules that readers distinguish from the others with the same state."""

    OTHER = auto()
    CRASH_LOOP = auto()
    EXIT_LOOP = auto()
    NOT_RESTARTED = auto()
    WITHDRAWN = auto()
    PORT_CONFLICT = auto()
    PORT_PENDING = auto()
    NOT_LISTENING = auto()


class Replica:
    """A replica with the rule that applies to it."""

    __slots__ = ("cause", "exits", "impairment", "reason", "slot", "state", "status", "task")

    def __init__(self, slot: Slot) -> None:
        self.slot = slot
        self.task = task = slot.task
        self.status = task.status
        self.impairment = tasks.impairment(task, slot.facts.nodes.get(task.node_id))
        self.exits = loops.count(slot) if slot.active else loops.NONE
        rule = next(rule for rule in RULES if rule.applies(self))
        self.state: State = rule.state
        self.cause: Cause = rule.cause
        self.reason: str = rule.reason(self)
        if self.has_problem and self.problem_at > 0:
            self.reason = f"no progress for five minutes: {self.reason}".removesuffix(": ")
        elif self.has_problem and self.state is State.STARTING:
            self.reason = f"not running again yet after {_last_error(self)}"

    @property
    def name(self) -> str:
        """A name such as "web.1", or "web on node1" for a global service."""
        facts, node_id = self.slot.facts, self.task.node_id
        name = facts.service.spec.annotations.name
        if services.is_per_node(facts.service):
            return (
                f"{name} on {facts.nodes.get(node_id, api.Node()).description.hostname or node_id}"
            )
        return f"{name}.{self.task.slot}" if self.task.slot else name

    @property
    def is_serving(self) -> bool:
        """Whether Docker's counts include the replica as running."""
        return self.status.state == _Task.RUNNING and not self.impairment

    @property
    def problem_at(self) -> float:
        """From when the replica is a problem, if no object changes.

        One that is starting or stopping is a problem only after a crash, or if it stalls.
        """
        if self.state in WORKING:
            return math.inf
        last = self.task if tasks.is_terminal(self.task) else self.exits.last
        has_failed = last and failures.has_failed(last) and not tasks.belongs_to_job(last)
        if self.state in PROBLEMS or has_failed:
            return -math.inf
        changes = (
            max(times.seconds(task.meta.updated_at), tasks.since(task))
            for task in self.slot.history
        )
        return max(changes) + STALL_SECONDS

    @property
    def has_problem(self) -> bool:
        return self.problem_at <= (self.slot.facts.now or 0.0)

    @property
    def restarts(self) -> int:
        return tasks.restart_count(self.task, self.status)

    @property
    def recycles(self) -> bool:
        """Whether the replica restarts after a run that outlasted its `min_uptime`."""
        *earlier, last = self.slot.history
        if not (earlier and failures.is_restart(last)) or last.status.err or self.impairment:
            return False
        monitor = defaults.monitor(self.slot.facts.service.spec.update)
        is_same = earlier[-1].spec_version == last.spec_version
        return is_same and task_restarts.exited_after_start(earlier[-1], monitor)


def _error(replica: Replica) -> str:
    status = replica.status
    if not status.err and status.state <= _Task.ASSIGNED:  # The message is the scheduler's.
        return "starting"
    return errors.describe(status.err or status.message)


def _describe_outage(replica: Replica) -> str:
    if nodes.leads_without_agent(replica.slot.facts.nodes.get(replica.task.node_id)):
        return "swarmd is not supervising it: see `swarmd logs` on its server"
    return errors.describe(replica.status.err) or "its server is down"


def _last_error(replica: Replica) -> str:
    failure = failures.newest(map(failures.last, replica.slot.history))
    breaker = replica.slot.facts.breaker
    error = failure.err if failure else breaker.reason if breaker else "its runs were deleted"
    return errors.describe(error)


def _exit(replica: Replica) -> str:
    status = replica.status
    return (
        f"exit {status.container.exit_code}" if status.state == _Task.COMPLETE else _error(replica)
    )


def _has_succeeded(replica: Replica) -> bool:
    return not replica.slot.active and replica.status.state == _Task.COMPLETE


def _has_exited_too_quickly(replica: Replica) -> bool:
    task = replica.task
    return (
        _has_succeeded(replica)
        and supervisor_programs.LABEL in task.service_annotations.labels
        and defaults.restart_condition(task.spec) == api.RestartPolicy.ON_FAILURE
        and failures.measured_uptime(task) is not None
        and not task_restarts.exited_after_start(task)
    )


def _is_held(replica: Replica) -> bool:
    return replica.task.desired_state == _Task.READY


def _has_long_delay(replica: Replica) -> bool:
    return defaults.restart_delay(replica.slot.facts.service.spec.task) >= _LONG_DELAY_SECONDS


def _awaits_dependency(replica: Replica) -> bool:
    is_restart = TaskLabel.START_REASON.read(replica.task) is StartReason.RESTART
    return bool(replica.slot.facts.wait) and _is_held(replica) and not is_restart


def _awaits_port(replica: Replica) -> bool:
    if not (replica.is_serving and TaskCondition.PORT_PENDING.holds(replica.status)):
        return False
    facts = replica.slot.facts  # An update may have removed the port before the task started.
    ports = facts.service.spec.endpoint.ports
    return facts.is_local or any(port.publish_mode == port.INGRESS for port in ports)


def _describe_backoff(replica: Replica) -> str:
    attempt = TaskLabel.RESTART_ATTEMPT.read(replica.task)
    delay = TaskLabel.RESTART_DELAY.read(replica.task)
    return f"restart {attempt} is delayed by at least {delay:.0f} s"


class Rule(NamedTuple):
    """A row of the table."""

    description: str
    applies: Callable[[Replica], object]
    state: State
    reason: Callable[[Replica], str] = _error
    cause: Cause = Cause.OTHER


RULES: Final[tuple[Rule, ...]] = (
    Rule(
        "It was stopped by name",
        lambda r: not r.slot.active and tasks.is_stopped_replica(r.task),
        State.STOPPED,
        lambda _: "",
    ),
    Rule(
        "Its supervisord.conf stack was stopped as a whole",
        lambda r: TaskCondition.STACK_STOPPED.holds(r.status),
        State.STOPPED,
    ),
    Rule(
        "It belongs to a job, and has succeeded",
        lambda r: _has_succeeded(r) and tasks.belongs_to_job(r.task),
        State.COMPLETE,
        lambda _: "",
    ),
    Rule(
        "It has `autorestart=unexpected` in a supervisord.conf, and exited with 0 while starting",
        _has_exited_too_quickly,
        State.FAILED,
        lambda _: "exit 0 within its startsecs; not restarted: set startsecs=0 or autorestart=true",
    ),
    Rule(
        "It has exited with 0, and is not restarted",
        _has_succeeded,
        State.EXITED,
        lambda r: f"{_exit(r)}; not restarted",
    ),
    Rule(
        "It belongs to a job or migration, and was interrupted",
        lambda r: not r.slot.active and task_restarts.is_cut_short(r.task),
        State.FAILED,
        lambda r: f"interrupted: {describe_interruption(r.task)}",
        Cause.NOT_RESTARTED,
    ),
    Rule(
        "It has failed, and is not restarted",
        lambda r: not r.slot.active and failures.has_failed(r.task) and not may_restart(r.task),
        State.FAILED,
        lambda r: f"{_exit(r)}; not restarted",
        Cause.NOT_RESTARTED,
    ),
    Rule(
        "It has lost its node, and is not restarted",
        lambda r: not r.slot.active,
        State.FAILED,
        lambda r: errors.describe(r.status.err) or "its server was lost; not restarted",
    ),
    Rule(
        "Its node is down",
        lambda r: r.impairment is Impairment.UNREACHABLE,
        State.UNREACHABLE,
        _describe_outage,
    ),
    Rule(
        "Its supervisord.conf stack waits for its systemd unit, or supervisord runs that file",
        lambda r: (
            TaskCondition.AWAITS_UNIT.holds(r.status) or TaskCondition.STACK_REFUSED.holds(r.status)
        ),
        State.WAITING,
    ),
    Rule(
        "It has failed three times in five minutes or soon after three starts in a row, or the"
        " circuit breaker is open",
        lambda r: r.exits.crashes >= loops.THRESHOLD,
        State.FAILING,
        lambda r: f"failed {r.exits.crashes} times: {_last_error(r)}",
        Cause.CRASH_LOOP,
    ),
    Rule(
        "It has exited with 0, and restarts after a minute or more",
        lambda r: r.exits.ended_as(_Task.COMPLETE) and _has_long_delay(r) and _is_held(r),
        State.SCHEDULED,
        _describe_backoff,
    ),
    Rule(
        "It has exited soon after three starts in a row, even with 0",
        lambda r: r.exits.short_runs >= loops.THRESHOLD and not _has_long_delay(r),
        State.FAILING,
        lambda r: (
            "the program exits with 0 shortly after each start: it either daemonizes (use its"
            " foreground flag, or --wait-for-children) or has nothing to do (use"
            f" --restart-condition on-failure to let it exit; {MIN_UPTIME_HINT})"
            if r.exits.last is None or r.exits.ended_as(_Task.COMPLETE)
            else _last_error(r)
        ),
        Cause.EXIT_LOOP,
    ),
    Rule(
        "It was restarted for its memory use three times in five minutes",
        lambda r: r.exits.memory_restarts >= loops.THRESHOLD,
        State.FAILING,
        lambda r: (
            f"exceeded its memory threshold {r.exits.memory_restarts} times in five minutes: fix"
            " its leak, or raise --restart-memory"
        ),
    ),
    Rule(
        "It fails its health check, and is withdrawn from traffic",
        lambda r: r.impairment is Impairment.UNHEALTHY and not tasks.is_unreachable(r.task),
        State.UNHEALTHY,
        cause=Cause.WITHDRAWN,
    ),
    Rule(
        "It fails its health check, and is being stopped",
        lambda r: r.impairment is Impairment.UNHEALTHY,
        State.UNHEALTHY,
    ),
    Rule("It is being stopped", lambda r: r.impairment, State.TERMINATING),
    Rule(
        "Another program gets the clients of one of its ports",
        lambda r: r.is_serving and TaskCondition.PORT_CONFLICT.holds(r.status),
        State.UNREACHABLE,
        cause=Cause.PORT_CONFLICT,
    ),
    Rule(
        "A published TCP port has lost its listener for 30 seconds, or has not regained it in time",
        lambda r: r.is_serving and TaskCondition.NOT_LISTENING.holds(r.status),
        State.UNREACHABLE,
        cause=Cause.NOT_LISTENING,
    ),
    Rule(
        "It listens only on loopback for a published port that its predecessor served",
        lambda r: r.is_serving and TaskCondition.LOST_PORT.holds(r.status),
        State.UNREACHABLE,
        cause=Cause.PORT_PENDING,
    ),
    Rule(
        "It listens only on a loopback address, which its published port cannot reach",
        lambda r: r.is_serving and TaskCondition.LOOPBACK_ONLY.holds(r.status),
        State.UNREACHABLE,
    ),
    Rule(
        "Its private temporary directory is full",
        lambda r: r.is_serving and TaskCondition.TEMPORARY_FULL.holds(r.status),
        State.UNHEALTHY,
    ),
    Rule(
        "It has started, but does not listen on a published TCP port yet, as earlier tasks did",
        lambda r: r.is_serving and TaskCondition.AWAITS_LISTENER.holds(r.status),
        State.STARTING,
        cause=Cause.PORT_PENDING,
    ),
    Rule(
        "It has started, but its published port does not forward yet",
        _awaits_port,
        State.STARTING,
        cause=Cause.PORT_PENDING,
    ),
    Rule(
        "It runs without the local data that it has left on a failed node",
        lambda r: r.is_serving and TaskLabel.LEFT_DATA.is_set(r.task),
        State.UNHEALTHY,
        lambda r: (
            f"{TaskLabel.LEFT_DATA.read(r.task)}: to return, add a constraint for that node; to"
            f" continue without the data, run `swarmd restart {r.task.service_annotations.name}`"
        ),
    ),
    Rule("It is running", lambda r: r.is_serving, State.RUNNING, lambda r: r.status.err),
    Rule(
        "It needs a network feature that the cluster lacks",
        lambda r: TaskCondition.NO_NETWORK_SUPPORT.holds(r.status),
        State.FAILED,
    ),
    Rule(
        "Its node could not start it, or it has failed and restarts after a minute or more",
        lambda r: (
            r.exits.ended_as(_Task.REJECTED)
            or (r.exits.ended_as(_Task.FAILED) and _has_long_delay(r) and _is_held(r))
        ),
        State.FAILING,
        _last_error,
    ),
    Rule(
        "No node can run it, or it waits for its own node",
        lambda r: moves.is_unschedulable(r.task) or conditions.waits_for_node(r.status),
        State.PENDING,
    ),
    Rule(
        "It waits for a dependency", _awaits_dependency, State.WAITING, lambda r: r.slot.facts.wait
    ),
    Rule(
        "It has just exited",
        lambda r: tasks.is_terminal(r.task),
        State.BACKOFF,
        lambda r: f"{_exit(r)}; waiting to restart",
    ),
    Rule(
        "It waits for its restart delay",
        lambda r: _is_held(r) and TaskLabel.RESTART_ATTEMPT.read(r.task),
        State.BACKOFF,
        _describe_backoff,
    ),
    Rule(
        "It waits for its previous task to stop",
        _is_held,
        State.STARTING,
        lambda r: errors.describe(r.status.err) or "waiting for the previous process to stop",
    ),
    Rule("It is being scheduled, prepared or started", lambda _: True, State.STARTING),
)
"""The first rule that applies decides."""
