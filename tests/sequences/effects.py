"""The effect of each command on the model.

A function returns None if the command does not apply: it would change nothing, or the manual lets
it wait or be refused.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import NamedTuple

from tests.sequences.model import REPLICAS, STACK, Books, Node, Service, World, slot_of


class Arguments(NamedTuple):
    target: str
    release: str
    """A name that no earlier step has used."""
    file: Mapping[str, str]
    """The releases in the Compose file."""
    books: Books | None
    """The Compose file of `books`, if the command deploys it."""
    has_migration_job: bool
    shape: Mapping[str, str] | None
    """The releases that the command asks of the services of `crm`."""


Effect = Callable[[World, Arguments], World | None]


def create(world: World, args: Arguments) -> World | None:
    if world.select(args.target):
        return None
    return replace(world, services={**world.services, args.target: Service(args.release, 1)})


def remove(world: World, args: Arguments) -> World | None:
    if not (removed := world.select(args.target)):
        return None
    services = {name: old for name, old in world.services.items() if name not in removed}
    if not removed.keys().isdisjoint(STACK):
        world = replace(world, previous=None, is_undone=False)
    if args.target == "crm":
        world = replace(world, previous_shape=None)
    return replace(world, services=services)


def stop(world: World, args: Arguments) -> World | None:
    if not world.running(args.target):
        return None
    if slot := slot_of(args.target):
        (service,) = world.select(args.target).values()
        return world.with_services(args.target, stopped_slots=service.stopped_slots | {slot})
    return world.with_services(args.target, is_stopped=True)


def start(world: World, args: Arguments) -> World | None:
    if not (services := world.select(args.target)):
        return None
    if slot := slot_of(args.target):
        (service,) = services.values()
        new = world.with_services(args.target, stopped_slots=service.stopped_slots - {slot})
    else:
        new = world.with_services(args.target, is_stopped=False, stopped_slots=frozenset())
    return None if new.running() == world.running() or _lacks_db(new, args.target) else new


def restart(world: World, args: Arguments) -> World | None:
    if not _can_replace(world, args.target):
        return None
    if args.target != "shop":
        if world.running(args.target) and not slot_of(args.target):
            world = world.with_services(args.target, has_new_secret=False)
        return start(world, args) or (world if world.running(args.target) else None)
    if any(service.stopped_slots for service in world.select("shop").values()):
        return None
    return world if world.running("shop") else start(world, args)


def scale(count: int) -> Effect:
    def effect(world: World, args: Arguments) -> World | None:
        if len(world.running(args.target)) in (0, count) or not _can_replace(world, args.target):
            return None
        return world.with_services(args.target, replicas=count)

    return effect


def first_deploy(world: World, args: Arguments) -> World | None:
    if world.releases:
        return None
    return replace(_apply_file(world, args.file), has_migration_job=args.has_migration_job)


def deploy(world: World, args: Arguments) -> World | None:
    if not _can_replace(world, "shop"):
        return None
    migrates = args.file["migrate"] != world.releases["migrate"]
    return None if migrates and not world.running("web") else _apply_file(world, args.file)


def broken_deploy(world: World, args: Arguments) -> World | None:
    """Leave everything as it was. A rollback afterwards is refused."""
    is_noticed = args.target == "migrate" or world.running(args.target)
    if not is_noticed or world.releases.keys() != set(STACK) or not deploy(world, args):
        return None
    for name, release in world.releases.items():
        if args.file[name] != release:
            world = world.with_services(name, previous=release)
    return replace(world.with_services("worker", has_new_secret=False), is_undone=True)


def rejected_deploy(world: World, args: Arguments) -> World | None:
    return replace(world, is_undone=True) if world.previous else None


def same_deploy(world: World, args: Arguments) -> World | None:
    return deploy(world, args) if world.releases.keys() == set(STACK) else None


def same_update(world: World, args: Arguments) -> World | None:
    return world if world.running(args.target) and _can_replace(world, args.target) else None


def update_secret(world: World, args: Arguments) -> World | None:
    if not world.running("worker") or not _can_replace(world, "worker"):
        return None
    worker = world.services["worker"]
    previous = None if worker.previous == worker.release else worker.previous
    world = world.with_services("worker", has_new_secret=True, previous=previous)
    return replace(world, is_undone=False)


def run_job(world: World, args: Arguments) -> World | None:
    job = world.services.get("nightly")
    return world if job and not job.is_stopped else None


def update(world: World, args: Arguments) -> World | None:
    if not _can_replace(world, args.target):
        return None
    return _release(world, dict.fromkeys(world.select(args.target), args.release))


def broken_update(world: World, args: Arguments) -> World | None:
    if not world.running(args.target) or not _can_replace(world, args.target):
        return None
    (service,) = world.select(args.target).values()
    world = world.with_services(args.target, previous=service.release, has_new_secret=False)
    return replace(world, previous=None, is_undone=False)


def canary(world: World, args: Arguments) -> World | None:
    if len(world.running(args.target)) < 2 or not _can_replace(world, args.target):
        return None
    return replace(world.with_services(args.target, canary=args.release), is_canary_last=True)


def correct_canary(world: World, args: Arguments) -> World | None:
    if len(world.running(args.target)) < 2 or not _canaries(world, args.target):
        return None
    return world.with_services(args.target, canary=args.release) if world.is_canary_last else None


def promote(world: World, args: Arguments) -> World | None:
    if not (ended := end_canary(world, args)):
        return None
    return replace(_release(ended, _canaries(world, args.target)), previous=None)


def end_canary(world: World, args: Arguments) -> World | None:
    canaries = _canaries(world, args.target)
    if not any(map(world.running, canaries)) or _lacks_db(world, args.target):
        return None
    if args.target == "shop" and not world.is_canary_last:
        if not world.previous or world.is_undone:
            return None
        world = _release(world, world.previous)
    return world.with_services(args.target, canary=None).without_history()


def roll_back(world: World, args: Arguments) -> World | None:
    if not _can_replace(world, args.target):
        return None
    if args.target == "shop":
        return world if world.is_undone else world.previous and _release(world, world.previous)
    ((name, service),) = world.select(args.target).items()
    if not service.previous or service.has_new_secret:
        return None
    return replace(_release(world, {name: service.previous}), previous=None, is_undone=False)


def roll_back_anywhere(world: World, args: Arguments) -> World | None:
    """Leave the release open. The judge reads it from the processes."""
    return world.without_history() if same_update(world, args) else None


def in_site(effect: Effect) -> Effect:
    """Require the supervisord.conf, whose first program is `queue`."""
    return lambda world, args: effect(world, args) if "queue" in world.services else None


def remove_site(world: World, args: Arguments) -> World | None:
    """Require that no file is left from which the next deployment would add a program."""
    return None if "mailer" in world.services else remove(world, args)


def edit(world: World, args: Arguments) -> World | None:
    if not world.running(args.target):
        return None
    return world.with_services(args.target, release=args.release)


def reload(world: World, args: Arguments) -> World | None:
    if not (edited := edit(world, args)):
        return None
    return edited.with_services("site", is_stopped=False)


def stop_all(world: World, args: Arguments) -> World:
    return replace(world, dead=world.dead.union(world.running("site")))


def set_node(node: Node) -> Effect:
    return lambda world, _: world.with_node(node)


def stop_tasks(world: World, args: Arguments) -> World:
    return replace(world, node=Node.STOPPED, dead=world.dead.union(world.running()))


def _canaries(world: World, target: str) -> dict[str, str]:
    return {name: each.canary for name, each in world.select(target).items() if each.canary}


def _lacks_db(world: World, target: str) -> bool:
    return "web" in world.select(target) and bool(world.running("web")) and not world.running("db")


def _can_replace(world: World, target: str) -> bool:
    return bool(world.select(target)) and not (_canaries(world, target) or _lacks_db(world, target))


def _release(world: World, releases: Mapping[str, str]) -> World:
    """Change releases, and remember the old ones for a rollback."""
    new = world
    for name, release in releases.items():
        if name in world.services and (old := world.services[name].release) != release:
            new = new.with_services(name, release=release, previous=old, has_new_secret=False)
    if new.releases == world.releases:
        return new
    new = replace(new, is_canary_last=not _canaries(world, "shop"), is_undone=False)
    return replace(new, previous=world.releases if world.releases.keys() == set(STACK) else None)


def _apply_file(world: World, file: Mapping[str, str]) -> World:
    """Undo the manual scaling of running services, and keep manual stops."""
    added = {name: Service(release, REPLICAS[name]) for name, release in file.items()}
    world = _release(world, file)
    for name, service in world.select("shop").items():
        if service.replicas != REPLICAS[name] and not service.is_stopped:
            world = world.with_services(name, replicas=REPLICAS[name], previous=None)
    return replace(world, services={**added, **world.services}, is_undone=False)
