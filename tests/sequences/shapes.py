"""The effect on the model of the commands for `crm`, the stack whose shape the steps change.

Its services share an artifact: the migration `schema`, the web server `front`, the worker `sender`,
the frequent job `tally`, and `debug`, which has a profile. Only `front` awaits the migration.

An edit returns the release that a command asks of each service, or None if it does not apply.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from tests.sequences.effects import Arguments, Effect
from tests.sequences.model import CRM_JOBS, RENAMED, Service, World

Shape = Mapping[str, str]
Edit = Callable[[World, str, str], Shape | None]
"""Its arguments are the state, the target and a new release."""

_FIRST: Final = ("schema", "front", "sender", "tally")


def create(world: World, target: str, release: str) -> Shape | None:
    return None if world.shape else dict.fromkeys(_FIRST, release)


def keep(world: World, target: str, release: str) -> Shape | None:
    return world.shape or None


def go_back(world: World, target: str, release: str) -> Shape | None:
    return world.previous_shape


def renew(world: World, target: str, release: str) -> Shape | None:
    """Leave `debug` as it is, because its profile is inactive."""
    return {name: old if name == "debug" else release for name, old in world.shape.items()} or None


def add(world: World, target: str, release: str) -> Shape | None:
    if not world.shape or (target != "debug" and {target, RENAMED[target]} & world.shape.keys()):
        return None
    return {**renew(world, target, release), target: release}


def drop(world: World, target: str, release: str) -> Shape | None:
    if target not in world.shape:
        return None
    return {name: new for name, new in renew(world, target, release).items() if name != target}


def rename(world: World, target: str, release: str) -> Shape | None:
    """The target stands for either name of its service."""
    old = target if target in world.shape else RENAMED[target]
    shape = drop(world, old, release)
    return shape and {**shape, RENAMED[old]: release}


def only_rename(world: World, target: str, release: str) -> Shape | None:
    return rename(world, target, world.shape.get("schema", ""))


def deploy(world: World, args: Arguments) -> World | None:
    """Remove the other services, and keep manual stops."""
    if not args.shape:
        return None
    services = {name: old for name, old in world.services.items() if name not in world.shape}
    for name, release in args.shape.items():
        old = world.services.get(name, Service(release, int(name not in CRM_JOBS)))
        services[name] = replace(old, release=release)
    previous = None if _stopped(world) else world.shape
    return replace(world, services=services, previous_shape=previous or None)


def deploy_without_prune(world: World, args: Arguments) -> World | None:
    if not args.shape or not _left_behind(world, args) <= _stopped(world):
        return None
    return deploy(world, args._replace(shape={**world.shape, **args.shape}))


def refuse(world: World, args: Arguments) -> World | None:
    return fail(world, args) if args.shape and _left_behind(world, args) - _stopped(world) else None


def fail(world: World, args: Arguments) -> World | None:
    return args.shape and replace(world, previous_shape=None)


def roll_back(world: World, args: Arguments) -> World | None:
    return None if _stopped(world) else deploy(world, args)


def roll_back_to(world: World, args: Arguments) -> World | None:
    """Require a worker, whose long job keeps a deployment running."""
    return roll_back(world, args) if world.running("sender") or world.running("courier") else None


def failing_rollback(world: World, args: Arguments) -> World | None:
    """Require another release, since only that one fails."""
    is_possible = roll_back(world, args) and args.shape["schema"] != world.shape["schema"]
    return fail(world, args) if is_possible else None


def set_stopped(*, is_stopped: bool) -> Effect:
    def effect(world: World, args: Arguments) -> World | None:
        if args.target not in world.shape or (args.target in _stopped(world)) == is_stopped:
            return None
        return replace(world.with_services(args.target, is_stopped=is_stopped), previous_shape=None)

    return effect


def _stopped(world: World) -> set[str]:
    return {name for name, service in world.select("crm").items() if service.is_stopped}


def _left_behind(world: World, args: Arguments) -> set[str]:
    return world.shape.keys() - args.shape.keys()
