"""The faults, between commands and during them. A host starts its node again as systemd would."""

import enum
import signal
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final

from tests.sequences import application
from tests.sequences.alerts import OUTAGE
from tests.sequences.model import Node, ViolationError, World
from tests.sequences.moments import AGENT, Progress
from tests.sequences.processes import Process
from tests.sequences.server import LOOP_CRASHES

_PARENT: Final = r"swarmd run$"
_OUTAGE_SECONDS: Final = 4
_STABLE_SECONDS: Final = 16  # The manual's time after which a program no longer only crashes.


class Harm(enum.Enum):
    """What a fault may do to an operation that the manager has stored."""

    NONE = enum.auto()
    """The command must end as it would without the fault."""
    CLIENT = enum.auto()
    """The command may fail, but the operation must finish."""
    PROGRAM = enum.auto()
    """The operation may fail or pause, because a program fails."""
    HOST = enum.auto()
    """Every program restarts. The operation must finish or be undone."""


@dataclass(frozen=True)
class Fault:
    inject: Callable[[Progress, Node], None]
    harm: Harm
    effect: Callable[[World], World] = lambda world: world
    victim: str = ""
    """The program that it kills, even if the command does not name it."""
    nodes: Sequence[Node] = (Node.BACKGROUND, Node.FOREGROUND)
    during_commands: bool = True
    between_commands: bool = True
    is_planned: bool = False
    """Whether an operator causes it on purpose, so that it must raise no alarm."""
    boots: bool = False


def _end(progress: Progress, processes: Collection[Process], number: int = signal.SIGKILL) -> None:
    for process in processes:
        process.send(number)
    server = progress.server
    if not server.watch(server.timeout, lambda: server.processes.isdisjoint(processes)):
        raise ViolationError(f"a process ignores {signal.Signals(number).name}")


def _end_part(progress: Progress, pattern: str, number: int = signal.SIGKILL) -> None:
    if not (processes := progress.server.find(pattern)):
        raise ViolationError(f"a process of the node is missing\n{pattern}")
    _end(progress, processes, number)


def _kill_parent(progress: Progress, node: Node) -> None:
    _end_part(progress, _PARENT)
    if node is Node.FOREGROUND:
        progress.server.succeed("swarmd start")


def _kill_supervisord(progress: Progress, node: Node) -> None:
    if progress.settled():
        progress.expected_alerts.add(OUTAGE)
    _end_part(progress, r"supervisor\.supervisord")
    if node is Node.BACKGROUND:
        progress.server.succeed("swarmd start")


def _cut_power(progress: Progress, node: Node) -> None:
    if node is not Node.STOPPED or progress.settled():
        progress.expected_alerts.add(OUTAGE)
    progress.server.host.cut_power()
    _boot(progress)


def _boot(progress: Progress) -> None:
    progress.server.host.boot()
    progress.server.succeed("swarmd start")


def _reboot(progress: Progress, node: Node) -> None:
    progress.server.succeed("swarmd stop --tasks")
    if progress.server.programs:
        raise ViolationError("a program outlives `swarmd stop --tasks`")
    progress.server.host.power_off()
    _boot(progress)


def _crash(progress: Progress, node: Node) -> None:
    """Kill one process that the command has started or is stopping."""
    server = progress.server
    stopping = {child.replica for child in server.find(application.STOPPING_CHILD)}
    started = progress.started() & server.programs
    victims = started or {each for each in server.programs if each.replica in stopping}
    victims = sorted(victims, key=lambda program: program.replica)[:1]
    if started:  # A job's retry is no outage.
        progress.expected_alerts.update({each.replica.name for each in victims} - {"migrate"})
    _end(progress, victims)


def _outage(progress: Progress, node: Node) -> None:
    """Make programs fail at startup for a while, as an unreachable database would."""
    file = progress.server.host.directory / application.OUTAGE_FILE
    file.touch()
    progress.server.watch(_OUTAGE_SECONDS)
    file.unlink()


def _long_outage(progress: Progress, node: Node) -> None:
    """Make the running workers crash until the outage ends, and then let them become stable."""
    server, count = progress.server, len(progress.server.programs)
    file = server.host.directory / application.OUTAGE_FILE
    file.touch()
    _program_fault("worker").inject(progress, node)
    server.watch(_OUTAGE_SECONDS)
    file.unlink()
    server.kills.update(dict.fromkeys(progress.expected_alerts, LOOP_CRASHES))
    server.watch(server.timeout, lambda: len(server.programs) == count)
    server.watch(_STABLE_SECONDS)


def _started(world: World) -> World:
    return world.with_node(Node.BACKGROUND)


def _client_fault(number: int) -> Fault:
    def inject(progress: Progress, node: Node) -> None:
        _end(progress, progress.clients(), number)

    return Fault(inject, Harm.CLIENT, between_commands=False, is_planned=True)


def _program_fault(target: str) -> Fault:
    def inject(progress: Progress, node: Node) -> None:
        programs = progress.server.programs
        victims = [each for each in programs if each.replica.belongs_to(target)]
        progress.expected_alerts.update(each.replica.name for each in victims)
        _end(progress, victims)

    def effect(world: World) -> World:
        if world.node is Node.STOPPED:
            return replace(world, dead=world.dead.union(world.running(target)))
        return world

    return Fault(inject, Harm.PROGRAM, effect, target, tuple(Node), during_commands=False)


FAULTS: Final = {
    "client": _client_fault(signal.SIGKILL),
    "hangup": _client_fault(signal.SIGHUP),
    "agent": Fault(lambda progress, _: _end_part(progress, AGENT), Harm.NONE),
    "manager": Fault(lambda progress, _: _end_part(progress, r" workers\.manager$"), Harm.NONE),
    "parent": Fault(_kill_parent, Harm.NONE, _started),
    "upgrade": Fault(
        lambda progress, _: progress.server.succeed("swarmd restart"),
        Harm.NONE,
        nodes=[Node.BACKGROUND],
        between_commands=False,
        is_planned=True,
    ),
    "ctrl-c": Fault(
        lambda progress, _: _end_part(progress, _PARENT, signal.SIGINT),
        Harm.NONE,
        lambda world: world.with_node(Node.STOPPED),
        nodes=[Node.FOREGROUND],
        during_commands=False,
        is_planned=True,
    ),
    "supervisord": Fault(_kill_supervisord, Harm.HOST),
    "reboot": Fault(_reboot, Harm.HOST, _started, nodes=tuple(Node), is_planned=True, boots=True),
    "power": Fault(_cut_power, Harm.HOST, _started, nodes=tuple(Node), boots=True),
    "crash": Fault(_crash, Harm.PROGRAM, between_commands=False),
    "outage": Fault(_outage, Harm.PROGRAM, between_commands=False),
    "long-outage": Fault(_long_outage, Harm.PROGRAM, victim="worker", during_commands=False),
    "db": _program_fault("db"),
    "bot": _program_fault("bot"),
    "web.1": _program_fault("web.1"),
    "worker": _program_fault("worker"),
}
