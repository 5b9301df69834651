"""The commands under test. A new row takes part in the enumeration and in the random sequences."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tests.sequences import effects
from tests.sequences.model import STACK, Node


@dataclass(frozen=True)
class Operation:
    line: str
    """The command. Its fields are `target`, `service` (its full name), `release` and `current`."""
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
    defect: str = ""
    """What is wrong with the target's new release. The command must then fail."""
    fails: bool = False
    """Whether the command must fail, although it has no defect."""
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
_UPDATE: Final = "swarmctl service update {service} --env-add RELEASE={release}"
_RESUME: Final = "swarmctl service update --force {service}"
_RUN: Final = "swarmctl service run {service}"
_START: Final = effects.set_node(Node.BACKGROUND)
_CODE: Final = ("nightly", "web", "worker")
_NAMES: Final = ("shop", "worker", "web", "db", "bot", "web.1", "web.2")
_STARTING: Final = ("started", "connected")
_STOPPING: Final = ("stopping", "connected", "exited")
_FAILING: Final = ("started", "connected", "failed")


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
    "run": _drawn(_RUN, effects.run_job, "nightly", weight=4),
    "failing-run": _drawn(
        f"sh -c 'touch job-outage; trap \"rm job-outage\" EXIT; {_RUN}'",
        effects.run_job,
        "nightly",
        fails=True,
        weight=4,
    ),
    "rollback-anywhere": _drawn(
        _ROLLBACK, effects.roll_back_anywhere, "worker", is_open=True, weight=6
    ),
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
)
"""Two commands at once. Some other pairs are documented to leave a part of a deployment."""
