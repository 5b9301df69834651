"""A cluster for each rule of the state tables, with the answers that its readers must give."""

from dataclasses import dataclass, field

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.revisions_pb2 import StackHistory
from swarmd.api.protos.states_pb2 import ServiceRecord
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.replicas import sources
from swarmd.rules.replicas.slots import Facts
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.settings.options import OPTIONS
from swarmd.rules.supervisor_programs import LABEL, Identity
from tests.support.objects import builders, job_runs
from workers.manager.common.history import migrations, stack_history

NOW = 1_700_000_000
S, Update = api.TaskState, api.UpdateStatus
EXIT = "task: non-zero exit (3)"
TAKEN = "port conflict: nginx (process 7) listens on published port 80/tcp"
PRIVATE = "listens only on ::1, which published port 80 cannot reach: make the program listen on ::"
NOT_YET = "not listening on port 80 yet"
CLOSED = "not listening on port 80, although its process is running"
FULL = "temporary directory /tmp is full: delete files, or bind a directory there"
LOST_PORT = f"{PRIVATE}, as its predecessor did"
UNOPENED = "started; its published port does not forward yet"
STACK_STOPPED = "its stack is stopped: run `swarmd start supervisor`"
AWAITS_UNIT = "its stack has not started in this boot: see `systemctl status supervisor.service`"
NEVER = {"condition": "NONE"}
HOURLY = {"condition": "ANY", "delay": {"seconds": 3600}}
RECYCLES = {"swarmd.min-uptime": "1s"}
PROGRAM = {LABEL: Identity("web", "web", "web", 999, 999, 3, "").encode()}
NEEDS_DB = {labels.DEPENDS_ON: "db=healthy"}


@dataclass
class Run:
    """A task that reached its state `ago` seconds before NOW, and `uptime` after its creation."""

    state: int
    desired: int = 0
    err: str = ""
    message: str = ""
    ago: float = 0
    uptime: float = 0
    slot: int = 1
    node: str = "a"
    version: int = 1
    marks: dict = field(default_factory=dict)
    grown: tuple = ()
    """How long ago the replica was restarted for its memory use."""


def up(ago=100, **fields):
    return Run(S.RUNNING, ago=ago, **fields)


def held(attempt=1, **fields):
    return Run(S.READY, S.READY, marks={"restart.attempt": attempt, "restart.delay": 5}, **fields)


def exits(*ages, state=S.FAILED, uptime=1, **fields):
    err = "" if state == S.COMPLETE else EXIT
    return [Run(state, S.SHUTDOWN, err, ago=ago, uptime=uptime, **fields) for ago in ages]


def clean_exits(*ages, **fields):
    return exits(*ages, state=S.COMPLETE, **fields)


def web(replicas=1, restart=None, options=None, update=None, ports=()):
    spec = api.TaskSpec(container={"image": "host", "command": ["web"]}, restart=restart)
    service = builders.service("web", replicas=replicas, labels=options, task_spec=spec)
    service.spec.endpoint.ports.extend(api.PortConfig(target_port=port) for port in ports)
    if update:
        service.update_status.state, service.update_status.message = update, "its message"
    return service


def job(completions=1, **fields):
    service = web(**fields)
    service.spec.replicated_job.total_completions = completions
    service.spec.replicated_job.max_concurrent = completions
    return service


def ended(outcome):
    service = job(restart=NEVER)
    runs.edit(service).entries[0].started_at = NOW - 9
    job_runs.end(service, NOW, outcome)
    return service


def rolled_back():
    service = ended(runs.Run.INTERRUPTED)
    service.job_status.job_iteration.index = 1
    service.update_status.SetInParent()  # A node without a manager cannot know this state.
    migrations.mark_restored(service)
    runs.publish(service)
    return service


def global_job(outcome=None):
    service = web()
    service.spec.global_job.SetInParent()
    if outcome:
        job_runs.end(service, NOW, outcome)
    return service


def unscheduled():
    service = scheduled(9, runs.Run.SUCCEEDED)
    del service.spec.annotations.labels[labels.CRON]
    return service


def scheduled(began_ago, outcome=None, earlier=(), options=()):
    service = job(options={labels.CRON: "@every 1h", **dict(options)})
    for result in (*earlier, outcome):
        job_runs.begin(service, NOW - began_ago)
        if result is not None:
            job_runs.end(service, NOW, result)
    return service


def stopped():
    service = web()
    service.spec.CopyFrom(stopping.stopped(service.spec))
    return service


def abandoned():
    service = stopped()
    service.spec.annotations.labels[labels.STACK], service.deployed_scale.held = "shop", True
    return service


def canary():
    service = web(update=Update.PAUSED)
    service.canary.spec_version.index, service.canary.status.state = 1, Update.UPDATING
    return service


def build_task(service, run):
    is_job = service.spec.HasField("replicated_job")
    task = builders.task(
        service,
        state=run.state,
        desired_state=run.desired or (S.COMPLETE if is_job else S.RUNNING),
        slot=0 if service.spec.HasField("global") else run.slot,
        node_id=run.node,
    )
    if is_job:
        task.job_iteration.index = service.job_status.job_iteration.index
    task.spec_version.index, task.status.err, task.status.message = (
        run.version,
        run.err,
        run.message,
    )
    task.status.timestamp.CopyFrom(times.timestamp(NOW - run.ago))
    task.meta.created_at.CopyFrom(times.timestamp(NOW - run.ago - run.uptime))
    if run.grown:
        task.past.memory_restarts.extend(NOW - ago for ago in run.grown)
    task.annotations.labels.update(
        {f"swarmd.{key}": str(value) for key, value in run.marks.items()}
    )
    return task


@dataclass
class Case:
    """`answer` is the state and the start of the reason. `wait` is a waiting command's verdict."""

    service: api.Service
    runs: list
    answer: str
    wait: str = "waiting"
    alert: str = "service.down"
    is_node_down: bool = False
    is_held: bool = False
    follows_crash: bool = False

    def __post_init__(self):
        state = api.NodeStatus.DOWN if self.is_node_down else api.NodeStatus.READY
        self.node = builders.node(id="a", state=state)
        self.node.description.hostname = "box"
        self.services = [self.service, builders.service("db")]
        self.tasks = [build_task(self.service, run) for run in self.runs]
        breaker = Breaker(
            id=self.service.id, state="OPEN", spec_version=1, failures=5, reason="exit code 3"
        )
        breaker.next_at.seconds = NOW + 20
        self.breakers = {breaker.id: breaker} if self.is_held else {}
        self.stored = [self.node, *self.services, *self.breakers.values()]
        self.facts = {}
        if self.service.deployed_scale.held:
            record = ServiceRecord(id=self.service.id, working_digest=b"worked")
            history = StackHistory(id=stack_history.history_id("shop"), name="shop")
            history.revisions.add(number=1, outcome="INTERRUPTED")
            self.stored += record, history
            self.facts = {"record": record, "is_abandoned": True}

    def summarize(self):
        service, grouped = self.services[0], sources.by_service(self.tasks)
        others = {other.spec.annotations.name: other for other in self.services}
        unmet = {
            name: condition
            for name, condition in dependencies.read(service.spec).items()
            if (other := others.get(name))
            and not dependencies.is_met(condition, other, grouped[other.id])
        }
        breaker, wait = self.breakers.get(service.id), dependencies.describe_unmet(unmet)
        nodes, facts = {"a": self.node}, {"breaker": breaker, "wait": wait, **self.facts}
        return Summary(Facts(service, grouped[service.id], nodes, NOW, **facts))


def well(service, history, answer="running"):
    return Case(service, history, answer, "converged", "")


LOOP = "failing: failed 3 times: exit 3", "failed", "service.crash-loop"
LOST = tasks.engine_lost_message("t")
CASES = {
    "one of two is stopped": Case(
        web(2),
        [up(), Run(S.SHUTDOWN, S.SHUTDOWN, slot=2, marks={"replica-stopped": "true"})],
        "running",
        "converged",
        "",
    ),
    "running": well(web(), [up()]),
    "each replica was killed once": well(
        web(3), [run for slot in (1, 2, 3) for run in (*exits(9, slot=slot), up(8, slot=slot))]
    ),
    "recovered": well(web(), [*exits(14, 12, 10), up(5)]),
    "recycles": well(web(options=RECYCLES), [*clean_exits(6, 4, 2), up(1)]),
    "exited within startsecs": Case(
        web(restart={"condition": "ON_FAILURE"}, options=RECYCLES | PROGRAM),
        clean_exits(9, uptime=0, marks={"uptime": 0.1}),
        "failed: exit 0 within its startsecs",
        "failed",
    ),
    "exited": well(web(restart=NEVER), clean_exits(9), "exited: exit 0; not restarted"),
    "runs hourly": well(
        web(restart=HOURLY), [*clean_exits(7200, 3600, 1), held(3)], "scheduled: restart 3"
    ),
    "job is complete": well(job(), [Run(S.COMPLETE)], "complete"),
    "job has nothing to do": well(job(0), [], f"stopped: {runs.DISABLED}"),
    "between runs": well(scheduled(9, runs.Run.SUCCEEDED), [Run(S.COMPLETE)], "scheduled"),
    "run misses one time": well(scheduled(3700), [up(3700)]),
    "stopped": well(stopped(), [], "stopped: run `swarmd start web`"),
    "abandoned": Case(
        abandoned(), [], "failed: an unfinished deployment has stopped it", "converged"
    ),
    "its stack is stopped": well(
        web(), [Run(S.READY, err=STACK_STOPPED)], f"stopped: {STACK_STOPPED}"
    ),
    "its stack awaits its unit": Case(
        web(), [Run(S.READY, err=AWAITS_UNIT)], f"waiting: {AWAITS_UNIT}"
    ),
    "scaled to zero": well(web(0), exits(9), "stopped"),
    "crash loop": Case(web(), [*exits(6, 4, 2), held(3)], *LOOP),
    "slow crash loop": Case(web(), [*exits(200, 100, 2, uptime=90), held(3)], *LOOP),
    "open breaker": Case(
        web(), [held()], "failing: failed 5 times: exit code 3", *LOOP[1:], is_held=True
    ),
    "exits with 0": Case(
        web(), [*clean_exits(6, 4, 2), held(3)], "failing: the program exits with 0", "failed"
    ),
    "rejected": Case(web(), [*exits(2, state=S.REJECTED), held()], "failing: exit 3", "failed"),
    "retries in an hour": Case(
        web(restart=HOURLY), [*exits(2), held()], "failing: exit 3", "failed"
    ),
    "one of three has failed": Case(
        web(3, NEVER),
        [up(), *exits(9, slot=2), up(slot=3)],
        "failed: web.2: exit 3; not restarted",
        "failed",
        "service.failed",
    ),
    "global task has failed": Case(
        web(None, NEVER), exits(9, version=0), "failed: exit 3", "failed", "service.failed"
    ),
    "lost with its node": Case(
        web(restart=NEVER),
        [up(desired=S.SHUTDOWN)],
        "failed: its server was lost",
        "failed",
        is_node_down=True,
    ),
    "no network": Case(
        web(),
        [Run(S.NEW, err="network support is unavailable: x", node="")],
        "failed: network support",
        "failed",
    ),
    "job has failed": Case(
        ended(runs.Run.FAILED), exits(-9), "failed: exit 3", "failed", "job.failed"
    ),
    "job was interrupted": Case(
        ended(runs.Run.INTERRUPTED),
        [Run(S.FAILED, S.SHUTDOWN, LOST, marks={"runs-once": "true"})],
        "failed: its run was interrupted after 9s",
        "failed",
        "job.failed",
    ),
    "interrupted job was rolled back": Case(
        rolled_back(),
        [Run(S.COMPLETE)],
        "failed: it was interrupted, and its release was rolled back",
        "converged",
        "job.failed",
    ),
    "migration was interrupted": Case(
        web(restart=NEVER),
        [Run(S.FAILED, S.SHUTDOWN, LOST, marks={"runs-once": "true"})],
        "failed: interrupted: its supervisord went down",
        "failed",
        "service.failed",
    ),
    "no node for a global job": Case(
        global_job(), [], "pending: no server can run it", "converged"
    ),
    "nodes of a global job are gone": well(global_job(runs.Run.SUCCEEDED), [], "complete"),
    "schedule was removed": well(
        unscheduled(), [], "stopped: its schedule was removed; `swarmd restart web` runs it"
    ),
    "run has failed": Case(
        scheduled(9, runs.Run.FAILED),
        exits(0),
        "failed: run 1 failed after 9s",
        "converged",
        "job.failed",
    ),
    "run follows a failure": Case(
        scheduled(9, earlier=[runs.Run.FAILED]),
        [up(9)],
        "failed: its last finished run failed, and run 2 is active",
        "converged",
        alert="",  # the failure has had its own
    ),
    "run hangs": Case(
        scheduled(7200),
        [up(7200)],
        "overdue: scheduled runs are blocked because run 1 has not ended",
        "converged",
    ),
    "run may have started a daemon": Case(
        scheduled(7200, options={OPTIONS["wait_for_children"].label: "true"}),
        [up(7200)],
        "overdue: scheduled runs are blocked because run 1 has not ended; if it has started",
        "converged",
    ),
    "run waits": Case(
        scheduled(7200),
        [Run(S.PENDING, err="pinned to b", node="")],
        "overdue: scheduled runs are blocked because run 1 cannot start: pinned to b",
        "converged",
    ),
    "one run was replaced": well(scheduled(9, earlier=[runs.Run.REPLACED]), [up(9)]),
    "runs are replaced": Case(
        scheduled(9, earlier=[runs.Run.REPLACED] * 2),
        [up(9)],
        "overdue: its last two runs were replaced",
        "converged",
    ),
    "has grown twice": well(web(), [up(1, grown=(21, 1))]),
    "keeps growing": Case(
        web(),
        [up(1, grown=(281, 141, 1))],
        "failing: exceeded its memory threshold 3 times",
        "converged",
        alert="service.down service.recovered",
    ),
    "does not listen yet": Case(web(), [up(err=NOT_YET)], f"starting: {NOT_YET}"),
    "stopped listening": Case(web(), [up(err=CLOSED)], f"unreachable: {CLOSED}", "failed"),
    "volume stays behind": Case(
        web(),
        [up(marks={"left-data": "it stays"})],
        "unhealthy: it stays: to return, add a constraint for that node; "
        "to continue without the data, run `swarmd restart web`",
        "converged",
    ),
    "temporary directory is full": Case(web(), [up(err=FULL)], f"unhealthy: {FULL}", "converged"),
    "withdrawn": Case(
        web(),
        [up(err="HTTP 500", message="started (unhealthy)")],
        "unhealthy: HTTP 500",
        alert="service.unhealthy",
    ),
    "hangs": Case(
        web(), [up(message="terminating (health check failed)")], "unhealthy: terminating"
    ),
    "terminating": Case(web(), [up(message="terminating (requested)")], "terminating: terminating"),
    "node is down": Case(
        web(), [up(err="kept on box")], "unreachable: kept on box", is_node_down=True
    ),
    "port is taken": Case(web(), [up(err=TAKEN)], f"unreachable: {TAKEN}", "failed"),
    "listens on loopback": Case(web(), [up(err=PRIVATE)], f"unreachable: {PRIVATE}", "converged"),
    "has lost a port": Case(web(), [up(err=LOST_PORT)], f"unreachable: {LOST_PORT}"),
    "no port any more": well(web(), [up(message=UNOPENED)]),
    "port is not open": Case(web(ports=[80]), [up(message=UNOPENED)], f"starting: {UNOPENED}"),
    "no room": Case(
        web(),
        [Run(S.PENDING, err="no suitable node", node="")],
        "pending: cannot start: no server is ready",
    ),
    "no node for a global service": Case(
        web(None), [], "pending: no server can run it", "converged"
    ),
    "dependency": Case(web(options=NEEDS_DB), [held(0)], "waiting: waits until db is healthy"),
    "just exited": Case(web(), [Run(S.COMPLETE)], "backoff: exit 0; waiting to restart"),
    "restart delay": Case(
        web(),
        [*exits(4, 2), held(2)],
        "backoff: restart 2 is delayed by at least 5 s",
        follows_crash=True,
    ),
    "old task stops": Case(
        web(), [up(desired=S.SHUTDOWN), held(0)], "starting: waiting for the previous"
    ),
    "preparing": Case(web(), [Run(S.PREPARING, message="preparing")], "starting: preparing"),
    "no task yet": Case(web(2), [up()], "starting: creating its replicas"),
    "updating": Case(web(update=Update.UPDATING), [up()], "updating", alert=""),
    "canary": Case(canary(), [up()], "updating: its message", alert=""),
    "rolling back": Case(
        web(update=Update.ROLLBACK_STARTED), [up()], "rolling back", alert="update.rolled-back"
    ),
    "paused": Case(web(update=Update.PAUSED), [up(2)], "paused: its message", "failed", ""),
}
