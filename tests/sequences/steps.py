"""A step, its notation, and its expected effect.

stop web.2                          an operation and its target
!power                              a fault between commands
deploy !manager @started            a fault at a moment of the command
deploy !power @done                 a fault just after it
deploy & rollback shop @started     a second command at that moment, or several in turn
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from tests.sequences import effects, shapes
from tests.sequences.effects import Arguments
from tests.sequences.faults import FAULTS, Fault, Harm
from tests.sequences.model import STACK, Books, Replica, World
from tests.sequences.moments import MOMENTS
from tests.sequences.operations import OPERATIONS, Operation

_NOTATION: Final = re.compile(r"([^!@]*)(?:!(\S+))? *(?:@(\S+))?")


@dataclass(frozen=True)
class Call:
    """An operation with its arguments."""

    operation: Operation
    args: Arguments
    name: str
    """The name of the target, which differs after the rename of a job."""

    @classmethod
    def parse(cls, text: str, world: World, version: str) -> Self:
        name, _, target = text.strip().partition(" ")
        operation = OPERATIONS[name]
        if target not in operation.targets:
            raise KeyError(text)
        release = f"{operation.defect}-{version}" if operation.defect else version
        file = dict.fromkeys(STACK, version) | world.releases
        file |= dict.fromkeys(operation.deploys, version)
        if target in file and operation.deploys:
            file[target] = release
        books = operation.edits_books and operation.edits_books(world.books, target, release)
        is_first = operation.effect is effects.first_deploy
        has_job = operation.has_migration_job if is_first else world.has_migration_job
        job = (books or world.books or Books("", {})).jobs.get(target)
        shape = operation.edits_shape and operation.edits_shape(world, target, release)
        args = Arguments(target, release, file, books, has_job, shape)
        return cls(operation, args, "crm" if shape else job.name if job else target)

    @property
    def fails_early(self) -> bool:
        """Whether it must fail before it has touched a program."""
        is_migration = self.operation.defect and self.args.target == "migrate"
        return self.operation.fails_early or bool(is_migration)

    def format(self, line: str, directory: Path, revision: str = "") -> str:
        target, release, file, *_ = self.args
        service = f"shop_{target}" if target in STACK else target
        return line.format(
            target=target,
            service=service,
            name=self.name,
            release=release,
            current=file.get(target),
            directory=directory,
            shape=self.args.shape,
            revision=revision,
        )

    def apply(self, world: World) -> World | None:
        is_possible = world.node in self.operation.nodes
        return self.operation.effect(world, self.args) if is_possible else None

    def touches(self, replica: Replica) -> bool:
        if self.fails_early:
            return False
        names = (*self.operation.deploys, *self.operation.disturbs)
        return replica.name in names or replica.belongs_to(self.args.target)


@dataclass(frozen=True)
class Step:
    calls: Sequence[Call]
    fault: Fault | None
    moment: str | None

    @classmethod
    def parse(cls, text: str, world: World, number: int) -> Self:
        """Parse the notation. The step's number names its releases."""
        if not (match := _NOTATION.fullmatch(text)):
            raise KeyError(text)
        commands, fault, moment = match.groups()
        calls = [
            Call.parse(command, world, f"v{number}{suffix}")
            for command, suffix in zip(commands.split("&"), ("", *"bcde"), strict=False)
            if command
        ]
        if min(len(calls), 2) + bool(fault) != (2 if moment in MOMENTS else 1):
            raise KeyError(text)
        return cls(calls, FAULTS[fault] if fault else None, moment)

    @property
    def harm(self) -> Harm:
        return self.fault.harm if self.fault else Harm.NONE

    @property
    def ends_tasks(self) -> bool:
        stops = any(call.operation.effect is effects.stop_tasks for call in self.calls)
        return stops or self.harm is Harm.HOST

    @property
    def winners(self) -> Sequence[Call]:
        """The calls that no later one replaces while they wait."""
        return (*self.calls[:1], *self.calls[1:][-1:])

    @property
    def is_queue(self) -> bool:
        return len(self.calls) > 1 and bool(self.calls[0].args.shape)

    def passes(self, worlds: Sequence[World]) -> list[World]:
        """Return the states from before the step to after it, with those that it only attempts."""
        passed = list(worlds)
        for call in self.winners:
            if call.args.shape and not call.fails_early:
                passed += [shapes.deploy(world, call.args) for world in worlds]
            worlds = [call.apply(world) or world for world in worlds]
            passed += worlds
        return passed

    def apply(self, world: World) -> World | None:
        """Return the state if nothing goes wrong, or None if the step does not apply."""
        if self.fault and world.node not in self.fault.nodes:
            return None
        for call in self.winners:
            if not (world := call.apply(world)):
                return None
        return self.fault.effect(world) if self.fault else world


def predict(text: str, worlds: Sequence[World], number: int) -> list[World]:
    """Return the states after a step, or none unless it applies in every possible state."""
    step = Step.parse(text, worlds[0], number)
    results = [step.apply(world) for world in worlds]
    return results if all(results) else []
