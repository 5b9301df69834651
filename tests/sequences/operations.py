"""The commands under test. A new row takes part in the enumeration and in the random sequences."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tests.sequences import books, effects, shapes
from tests.sequences.model import CRM, STACK, Node, Schedule


@dataclass(frozen=True)
class Operation:
    line: str
    """The command. Its fields are those of `Call.format`."""
    effect: effects.Effect
    targets: Sequence[str] = ("",)
    enumerated: int = 1
    """How many of the targets the enumeration uses."""
    moments: Sequence[str] = ("started", "connected", "stopping", "replaced")
    """When a fault can interrupt it. The enumeration uses the first."""
    power_moment: str = ""
    """When only a power cut interrupts it, if it has no `moments`."""
    edit: str = ""
    """What the user first does to the target's file in conf.d: `write`, `empty` or `delete`."""
    deploys: Sequence[str] = ()
    """The services that get a new release in the Compose file, in addition to the target."""
    has_migration_job: bool = True
    """For a first deployment, False makes the migration an ordinary service."""
    edits_books: books.Edit | None = None
    """How the user first changes the Compose file of `books`."""
    edits_shape: shapes.Edit | None = None
    """What it asks of the services of `crm`."""
    requests: bool = False
    """Whether it requests a run of the target."""
    cancels: bool = False
    """Whether it ends the target's active run."""
    defect: str = ""
    """What is wrong with the target's new release. The command must then fail."""
    fails: bool = False
    """Whether the command must fail, although it has no defect."""
    fails_early: bool = False
    """Whether it must fail before it has touched a program."""
    names: Sequence[str] = ()
    """What its output must contain."""
    disturbs: Sequence[str] = ()
    """The other services that it may restart."""
    is_open: bool = False
    """Whether the model leaves the target's release to the product."""
    restarts: bool = False
    waits: bool = True
    """Whether its effect is complete when it returns."""
    repair: str = ""
    """The manual's way to get the effect after a program's failure has paused the operation."""
    undo: str = ""
    """Instead of `repair`, the way back to the state before the operation."""
    nodes: Sequence[Node] = (Node.BACKGROUND, Node.FOREGROUND)
    """The states of the node in which it applies."""
    weight: int = 2
    """Its relative frequency in random sequences. With 0, it meets only power cuts."""


FOREGROUND: Final = "swarmd run"
_DEPLOY: Final = "swarmd deploy {release}.yml"
_ROLLBACK: Final = "swarmd rollback {target}"
_ROLLBACK_STACK: Final = "swarmd rollback shop"
_ROLLBACK_CRM: Final = "swarmd rollback crm"
_UPDATE: Final = "swarmctl service update {service} --env-add RELEASE={release}"
_RESUME: Final = "swarmctl service update --force {service}"
_RUN: Final = "swarmctl service run {service}"
_START: Final = effects.set_node(Node.BACKGROUND)
_CODE: Final = ("nightly", "web", "worker")
_NAMES: Final = ("shop", "worker", "web", "db", "bot", "web.1", "web.2")
_STARTING: Final = ("started", "connected")
_STOPPING: Final = ("stopping", "connected", "exited")
_FAILING: Final = ("started", "connected", "failed")
_PRUNE: Final = "swarmd deploy --prune {release}.yml"
_RUN_JOB: Final = "swarmd restart books_{name}"
_JOBS: Final = ("billing", "export", "sync")
_RUNNING: Final = ("running", "connected")
_PHASES: Final = ("stopping", "building", "migrating", "started", "switching")
_RENAMED: Final = ("sender", "front", "tally")
_OPTIONAL: Final = ("sender", "courier", "tally", "report", "debug")


def _failing(line: str, subject: str = "{name}") -> str:
    return f"sh -c 'touch {subject}-outage; trap \"rm {subject}-outage\" EXIT; {line}'"


def _crm(edit: shapes.Edit | None, *targets: str, effect=shapes.deploy, **fields) -> Operation:
    """Return a command for `crm`. If it is rolled back, it may restart all of its services."""
    may_fail = fields.keys() & {"moments", "defect", "fails"}
    common = {"line": _PRUNE, "moments": (), "enumerated": 0, "disturbs": CRM if may_fail else ()}
    common["undo"] = _ROLLBACK_CRM
    return Operation(effect=effect, targets=targets or [""], edits_shape=edit, **common | fields)


def _broken_crm(defect: str, *moments: str) -> Operation:
    fields = {"defect": defect, "moments": moments, "fails_early": defect != "unhealthy"}
    return _crm(shapes.rename, *_RENAMED, effect=shapes.fail, weight=3, **fields)


def _refused(edit: shapes.Edit, *targets: str) -> Operation:
    remedies = ("--prune",) if edit is shapes.rename else ("--prune", "swarmd stop")
    fields = {"fails": True, "fails_early": True, "names": remedies}
    return _crm(edit, *targets, line=_DEPLOY, effect=shapes.refuse, **fields)


def _edit(edit: books.Edit, *targets: str, effect=books.deploy, **fields) -> Operation:
    """Return a deployment of `books` that, unless it has `moments`, starts no process."""
    common = {"moments": (), "power_moment": "" if "moments" in fields else "connected"}
    return Operation(_PRUNE, effect, targets or [""], edits_books=edit, **common | fields)


def _job(line: str, effect: effects.Effect, *targets: str, **fields) -> Operation:
    return Operation(line, effect, targets, **{"moments": (), "power_moment": "connected"} | fields)


def _broken_deploy(defect: str, *targets: str, **fields) -> Operation:
    common = {"deploys": _CODE, "moments": _FAILING, "repair": _ROLLBACK_STACK, "weight": 1}
    return Operation(_DEPLOY, effects.broken_deploy, targets, defect=defect, **common | fields)


def _drawn(line: str, effect: effects.Effect, target: str = "", **fields) -> Operation:
    """Return a step that matters for what follows it, and so is only part of random sequences."""
    return Operation(line, effect, [target], enumerated=0, moments=(), **fields)


def _node(
    line: str, effect: effects.Effect, moment: str, *nodes: Node, weight: int = 1
) -> Operation:
    return Operation(line, effect, nodes=nodes, moments=(), power_moment=moment, weight=weight)


def _site(line: str, effect: effects.Effect, target: str, moment: str, **fields) -> Operation:
    return Operation(line, effect, [target], moments=(), power_moment=moment, weight=0, **fields)


def _ctl(words: str, effect: effects.Effect, target: str, moment: str, **fields) -> Operation:
    line = f"supervisorctl -c site/supervisord.conf {words}"
    waits = words not in ("update", "reload")  # As under supervisord, the programs start later.
    return _site(line, effects.in_site(effect), target, moment, waits=waits, **fields)


# The enumeration prepares a case with the first rows and targets that make it apply.
OPERATIONS: Final = {
    "create": Operation(
        "swarmd start bot -- env NAME=bot SLOT=1 RELEASE={release} sh program.sh",
        effects.create,
        ["bot"],
        moments=_STARTING,
    ),
    "service-create": Operation(
        "swarmctl service create --name bot --env NAME=bot --env SLOT=1 --env RELEASE={release}"
        " host sh {directory}/program.sh",
        effects.create,
        ["bot"],
        moments=_STARTING,
    ),
    "first-deploy": Operation(
        _DEPLOY,
        effects.first_deploy,
        deploys=STACK,
        moments=(*_STARTING, "migrating"),
        repair=_DEPLOY,
        weight=20,
    ),
    "first-deploy-awaited": Operation(
        _DEPLOY,
        effects.first_deploy,
        deploys=STACK,
        has_migration_job=False,
        moments=("migrating", *_STARTING),
        repair=_DEPLOY,
        weight=20,
    ),
    "start": Operation(
        "swarmd start {target}", effects.start, _NAMES, moments=_STARTING, weight=14
    ),
    "stop": Operation("swarmd stop {target}", effects.stop, _NAMES, moments=_STOPPING, weight=3),
    "restart": Operation(
        "swarmd restart {target}", effects.restart, _NAMES, enumerated=2, restarts=True, weight=3
    ),
    "rm": Operation(
        "swarmd rm {service}", effects.remove, ["shop", "bot", "worker"], moments=_STOPPING
    ),
    "scale-up": Operation(
        "swarmctl service scale {service}=3",
        effects.scale(3),
        ["worker"],
        moments=_STARTING,
        weight=1,
    ),
    "scale-down": Operation(
        "swarmctl service scale {service}=1",
        effects.scale(1),
        ["worker"],
        moments=_STOPPING,
        weight=1,
    ),
    "deploy": Operation(_DEPLOY, effects.deploy, deploys=_CODE, undo=_ROLLBACK_STACK),
    "deploy-migration": Operation(
        _DEPLOY,
        effects.deploy,
        deploys=STACK,
        moments=("migrating", "started", "stopping", "replaced"),
        undo=_ROLLBACK_STACK,
    ),
    "deploy-unhealthy": _broken_deploy("unhealthy", "web"),
    "deploy-crashing": _broken_deploy(
        "crashing", "worker", "migrate", "web", "db", enumerated=2, weight=2
    ),
    "deploy-missing": _broken_deploy("missing", "worker", "web", moments=("stopping", "connected")),
    "deploy-invalid": Operation(
        "swarmd deploy invalid.yml",
        effects.rejected_deploy,
        defect="invalid",
        moments=(),
        power_moment="launched",
        weight=1,
    ),
    "update": Operation(_UPDATE, effects.update, ["worker", "web", "db"], repair=_RESUME, weight=3),
    "update-crashing": Operation(
        f"{_UPDATE} --update-failure-action rollback",
        effects.broken_update,
        ["worker", "web", "db"],
        defect="crashing",
        moments=_FAILING,
        repair=_ROLLBACK,
        weight=1,
    ),
    "rollback": Operation(
        _ROLLBACK,
        effects.roll_back,
        ["shop", "worker", "web", "db"],
        enumerated=2,
        repair=_ROLLBACK,
        weight=10,
    ),
    "canary": Operation(f"{_UPDATE} --canary 1", effects.canary, ["worker"], undo=_ROLLBACK),
    "promote": Operation(
        "swarmctl service promote --force {service}",  # An earlier fault may have hit the canary.
        effects.promote,
        ["worker"],
        repair=_RESUME,
        weight=8,
    ),
    "rollback-canary": Operation(
        _ROLLBACK, effects.end_canary, ["shop", "worker"], repair=_ROLLBACK, weight=8
    ),
    "correct-canary": _drawn(f"{_UPDATE} --canary 1", effects.correct_canary, "worker", weight=12),
    "deploy-same": _drawn(_DEPLOY, effects.same_deploy, disturbs=("web", "worker"), weight=4),
    "update-same": _drawn(
        "swarmctl service update {service} --env-add RELEASE={current}",
        effects.same_update,
        "worker",
    ),
    "update-secret": _drawn(
        "sh -c 'printf {release} | swarmctl secret update shop_token -'",
        effects.update_secret,
        "worker",
        weight=4,
    ),
    "run": _drawn(_RUN, effects.run_job, "nightly", requests=True, weight=4),
    "failing-run": _drawn(
        _failing(_RUN), effects.run_job, "nightly", requests=True, fails=True, weight=4
    ),
    "rollback-anywhere": _drawn(
        _ROLLBACK, effects.roll_back_anywhere, "worker", is_open=True, weight=6
    ),
    "open-books": _edit(books.create, enumerated=0, weight=60),
    "open-failing-books": Operation(
        _failing(_PRUNE),
        books.deploy,
        ["export"],
        edits_books=books.create,
        fails=True,
        enumerated=0,
        weight=0,
    ),
    "deploy-books": _edit(books.keep),
    "add-job": _edit(
        books.add_job, "sync", "prepare", "billing", "export", moments=_RUNNING, weight=8
    ),
    "rm-job": _edit(books.remove_job, *_JOBS, "prepare", weight=4),
    "rename-job": _edit(books.rename_job, "billing", "export", enumerated=2, weight=3),
    "change-job": _edit(books.change_job, "export", "billing", "sync", moments=_RUNNING, weight=4),
    "break-job": _edit(
        books.change_job,
        "export",
        "sync",
        effect=books.broken_deploy,
        defect="crashing",
        enumerated=2,
        weight=3,
    ),
    "relink-job": _edit(books.relink_job, *_JOBS),
    "change-cache": _edit(
        books.change_cache, "cache", moments=("stopping", "started"), repair=_PRUNE, weight=4
    ),
    "schedule": _edit(books.set_schedule(Schedule.FREQUENT), "billing", "export", weight=10),
    "schedule-rarely": _edit(books.set_schedule(Schedule.RARE), "billing", "sync", weight=1),
    "unschedule": _edit(books.set_schedule(None), *_JOBS, weight=8),
    "pause": _edit(books.set_paused(is_paused=True), "billing", "export", weight=6),
    "resume": _edit(books.set_paused(is_paused=False), "billing", "export", weight=30),
    "rollback-books": _job(
        "swarmd rollback books", books.roll_back, "", disturbs=["cache"], weight=6
    ),
    "rm-books": _job("swarmd rm books", books.remove, "", enumerated=0, weight=1),
    "run-job": Operation(
        _RUN_JOB, books.run, _JOBS, enumerated=2, moments=_RUNNING, requests=True, weight=6
    ),
    "failing-job": _job(
        _failing(_RUN_JOB),
        books.failing_run,
        *_JOBS,
        enumerated=0,
        requests=True,
        fails=True,
        weight=3,
    ),
    "await-run": Operation(
        "sh await-run.sh {name}",
        books.await_run,
        ["billing", "export"],
        moments=["running"],
        weight=12,
    ),
    "stop-job": _job(
        "swarmd stop books_{name}", books.set_stopped(is_stopped=True), "billing", cancels=True
    ),
    "start-job": _job(
        "swarmd start books_{name}", books.set_stopped(is_stopped=False), "billing", weight=12
    ),
    "crm-open": _crm(shapes.create, weight=200),
    "crm-release": _crm(shapes.renew, moments=_PHASES),
    "crm-rename": _crm(shapes.rename, *_RENAMED, moments=_PHASES, enumerated=1, weight=6),
    "crm-only-rename": _crm(shapes.only_rename, *_RENAMED, weight=3),
    "crm-drop": _crm(shapes.drop, *_OPTIONAL, moments=_PHASES, weight=4),
    "crm-add": _crm(shapes.add, "sender", "tally", moments=_PHASES, weight=12),
    "crm-profile": _crm(shapes.add, "debug", line=f"env COMPOSE_PROFILES=debug {_DEPLOY}"),
    "crm-unpruned": _crm(shapes.renew, line=_DEPLOY, effect=shapes.deploy_without_prune),
    "crm-unpruned-drop": _refused(shapes.drop, *_OPTIONAL),
    "crm-unpruned-rename": _refused(shapes.rename, *_RENAMED),
    "crm-leave": _crm(
        shapes.drop, *_OPTIONAL, line=_DEPLOY, effect=shapes.deploy_without_prune, weight=20
    ),
    "crm-broken-build": _broken_crm("unbuildable", "building"),
    "crm-broken-migration": _broken_crm("crashing", "building", "migrating"),
    "crm-unhealthy": _broken_crm("unhealthy", "stopping", "started"),
    "crm-rollback": _crm(
        shapes.go_back,
        line=_ROLLBACK_CRM,
        repair=_ROLLBACK_CRM,
        effect=shapes.roll_back,
        moments=("stopping", "started"),
        weight=10,
    ),
    "crm-failing-rollback": _crm(
        shapes.go_back,
        line=_failing(_ROLLBACK_CRM, "{shape[schema]}"),
        effect=shapes.failing_rollback,
        fails=True,
        weight=4,
    ),
    "crm-rollback-to": _crm(
        shapes.keep,
        line="swarmd rollback --to {revision} crm",
        effect=shapes.roll_back_to,
        weight=0,
    ),
    "crm-refused-rollback": _crm(
        shapes.keep,
        line=_ROLLBACK_CRM,
        effect=shapes.fail,
        fails=True,
        names=["--to"],
        weight=0,
    ),
    "crm-stop": _crm(
        None,
        *_OPTIONAL,
        line="swarmd stop crm_{target}",
        effect=shapes.set_stopped(is_stopped=True),
        cancels=True,
    ),
    "crm-start": _crm(
        None,
        *_OPTIONAL,
        line="swarmd start crm_{target}",
        effect=shapes.set_stopped(is_stopped=False),
        weight=20,
    ),
    "crm-rm": _crm(None, "crm", line="swarmd rm crm", effect=effects.remove, weight=1),
    "node-start": _node("swarmd start", _START, "agent-started", Node.STOPPED, Node.BACKGROUND),
    "node-run": _node(
        FOREGROUND, effects.set_node(Node.FOREGROUND), "agent-started", Node.STOPPED, weight=4
    ),
    "node-restart": _node("swarmd restart", _START, "agent-started", Node.STOPPED, Node.BACKGROUND),
    "node-stop": _node(
        "swarmd stop",
        effects.set_node(Node.STOPPED),
        "agent-exited",
        *(Node.BACKGROUND, Node.FOREGROUND),
    ),
    "node-stop-tasks": _node("swarmd stop --tasks", effects.stop_tasks, "stopping", *Node),
    "site-deploy": _site(
        "swarmd deploy --name site site/supervisord.conf",
        effects.create,
        *("queue", "started"),
        edit="write",
    ),
    "site-rm": _site("swarmd rm {target}", effects.remove_site, "site", "stopping"),
    "ctl-add": _ctl("update", effects.create, "mailer", "started", edit="write"),
    "ctl-edit": _ctl("update", effects.edit, "queue", "stopping", edit="write"),
    "ctl-delete": _ctl("update", effects.remove, "mailer", "stopping", edit="delete"),
    "ctl-empty": _ctl("update", effects.remove, "mailer", "stopping", edit="empty"),
    "ctl-stop": _ctl("stop {target}", effects.stop, "queue", "stopping"),
    "ctl-start": _ctl("start {target}", effects.start, "queue", "started"),
    "ctl-restart": _ctl("restart {target}", effects.restart, "queue", "stopping", restarts=True),
    "ctl-reload": _ctl("reload", effects.reload, "queue", "launched", edit="write"),
    "ctl-stop-all": _ctl("stop all", effects.stop_all, "site", "stopping"),
}

PAIRS: Final = (
    "deploy & deploy @connected",
    "deploy & rollback shop @started",
    "deploy & stop shop @started",
    "deploy & scale-up worker @started",
    "deploy & restart worker @started",
    "deploy & restart bot @connected",
    "deploy & rm shop @started",
    "deploy-migration & rollback shop @migrating",
    "deploy-migration & rm shop @migrating",
    "deploy-unhealthy web & rollback shop @started",
    "deploy-crashing worker & deploy @started",
    "rm shop & first-deploy @stopping",
    "stop shop & start shop @stopping",
    "restart worker & stop worker @stopping",
    "update worker & update worker @started",
    "update worker & update web @connected",
    "update worker & scale-up worker @started",
    "update worker & rollback worker @started",
    "update worker & rm worker @started",
    "run-job billing & change-cache cache @running",
    "run-job billing & change-job billing @running",
    "run-job billing & unschedule billing @running",
    "run-job billing & stop-job billing @running",
    "await-run billing & change-cache cache @running",
    "await-run billing & pause billing @running",
    "await-run billing & run-job billing @running",
)
"""Two commands at once. Some other pairs are documented to leave a part of a deployment."""
QUEUES: Final = (
    "crm-release & crm-rename sender & crm-release & crm-rename tally @migrating",
    "crm-rename front & crm-release & crm-rename sender @migrating",
    "crm-unhealthy sender & crm-release & crm-release @migrating",
    "crm-rename sender & crm-rollback-to @migrating",
    "crm-release & crm-release & crm-rollback-to @switching",
    "crm-rename tally & crm-rollback-to @switching",
    "crm-release & crm-refused-rollback @migrating",
    "crm-release & crm-rm crm @migrating",
)
"""Commands that arrive during a deployment of `crm`."""
