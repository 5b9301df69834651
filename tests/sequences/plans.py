"""Choose the steps: from a list, from the enumeration, or from a seed."""

import itertools
import random
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from tests.sequences.faults import FAULTS, Harm
from tests.sequences.model import Node
from tests.sequences.moments import DONE, DURING_RUN
from tests.sequences.operations import OPERATIONS, PAIRS, QUEUES, Operation
from tests.sequences.player import Player
from tests.sequences.steps import predict
from tests.support.faults import power

_OPENING: Final = ("create bot", "first-deploy")
_DURING: Final = [name for name, fault in FAULTS.items() if fault.during_commands]
_OF_HOST: Final = [name for name, fault in FAULTS.items() if fault.harm is Harm.HOST]
_BETWEEN: Final = [f"!{name}" for name, fault in FAULTS.items() if fault.between_commands]
_COMMANDS: Final = [
    f"{name} {target}".strip() for name, row in OPERATIONS.items() for target in row.targets
]
_CRM: Final = "crm-"
_MAX_PREPARATIONS: Final = 3
_CASES_PER_NODE: Final = len(_DURING)
DISKS: Final = list(power.KINDS)


class Plan(NamedTuple):
    """The work of one node. After a violation, a new node continues with the remaining cases."""

    name: str
    cases: Sequence[Callable[[Player], Iterator[str]]]
    """Each yields its steps, which can depend on the outcomes of earlier ones."""
    disk: str
    rootless: bool = False


def replay(text: str, disk: str = DISKS[0], *, rootless: bool = False) -> Plan:
    return Plan("replay", [lambda _: map(str.strip, text.split(";"))], disk, rootless)


def enumeration(pattern: str = "", *, rootless: bool = False) -> list[Plan]:
    """Cross each operation with each fault but `power`, and add the pairs.

    The pattern selects cases.
    """
    return _divide(_cases(), pattern, itertools.cycle(DISKS), rootless)


def power_cuts(disk: str, pattern: str = "", *, rootless: bool = False) -> list[Plan]:
    """Cut the power during each operation, and just after it."""
    cases = (
        f"{command} !power @{moment}"
        for command, operation in _enumerated()
        for moment in (operation.power_moment or operation.moments[0], DONE)
    )
    return _divide(cases, pattern, itertools.repeat(disk), rootless)


def _divide(cases: Iterable[str], pattern: str, disks: Iterator[str], rootless: bool) -> list[Plan]:
    cases = [case for case in cases if re.search(pattern, case)]
    if rootless:  # Only root can publish a port.
        cases = [case for case in cases if not case.startswith(_CRM)]
    chunks = [cases[at : at + _CASES_PER_NODE] for at in range(0, len(cases), _CASES_PER_NODE)]
    return [
        Plan(f"from '{chunk[0]}' on {disk}", list(map(_prepared, chunk)), disk, rootless)
        for chunk, disk in zip(chunks, disks, strict=False)
    ]


def seeded(seed: int, length: int, *, rootless: bool = False) -> Plan:
    """Draw steps. The node of every fourth seed runs without root.

    Every third begins with a migration that is an ordinary service. Odd seeds also change the shape
    of `crm`, in half of their steps.
    """
    rng = random.Random(seed)
    share = 0.5 if seed % 2 and not rootless else 0

    def case(player: Player) -> Iterator[str]:
        if not player.steps:
            yield from _OPENING if seed % 3 else ("create bot", "first-deploy-awaited")
        is_crm = rng.random() < share and player.worlds[0].node is not Node.STOPPED
        while not player.can_play(step := _draw(rng, is_crm=is_crm)):
            pass
        yield step

    return Plan(
        f"seed {seed}", [case] * length, DISKS[seed // 2 % len(DISKS)], rootless or seed % 4 == 0
    )


def _enumerated() -> Iterator[tuple[str, Operation]]:
    for name, operation in OPERATIONS.items():
        for target in operation.targets[: operation.enumerated]:
            yield f"{name} {target}".strip(), operation


def _cases() -> Iterator[str]:
    for command, operation in _enumerated():
        if operation.weight:
            yield command
        for fault in _DURING if operation.moments else ():
            if fault != "power":
                yield f"{command} !{fault} @{operation.moments[0]}"
    yield from _BETWEEN
    yield from PAIRS


def _prepared(step: str) -> Callable[[Player], Iterator[str]]:
    def case(player: Player) -> Iterator[str]:
        if not player.steps:
            yield from _OPENING
        if step.startswith("node-start"):  # It has nothing to do on a running node.
            yield from filter(player.can_play, ["node-stop"])
        if "start" not in step.split():  # A stopped stack would make most cases trivial.
            yield from filter(player.can_play, ["start shop"])
        yield from _shortest_way(player, step)

    return case


def _shortest_way(player: Player, goal: str) -> list[str]:
    """Search the model for the fewest commands after which a step applies."""
    queue = deque([([], player.worlds)])
    while queue:
        way, worlds = queue.popleft()
        number = len(player.steps) + len(way) + 1
        if predict(goal, worlds, number):
            return [*way, goal]
        if len(way) < _MAX_PREPARATIONS:
            results = ((command, predict(command, worlds, number)) for command in _COMMANDS)
            queue.extend(([*way, command], after) for command, after in results if after)
    raise AssertionError(f"no commands make '{goal}' apply")


def _draw(rng: random.Random, *, is_crm: bool) -> str:
    (special,) = rng.choices(
        [_BETWEEN, PAIRS, QUEUES, None], [0, 0, 5, 95] if is_crm else [6, 4, 0, 90]
    )
    if special:
        return rng.choice(special)
    names = [name for name in OPERATIONS if name.startswith(_CRM) == is_crm]
    (name,) = rng.choices(names, [OPERATIONS[name].weight for name in names])
    operation = OPERATIONS[name]
    command = f"{name} {rng.choice(operation.targets)}".strip()
    if operation.moments and rng.random() < 0.5:
        moment = rng.choice(operation.moments)
        faults = _OF_HOST if moment in DURING_RUN and rng.random() < 0.5 else _DURING
        return f"{command} !{rng.choice(faults)} @{moment}"
    return command
