"""The effect on the model of the commands for `books`, the stack whose jobs the steps edit.

An edit returns the new Compose file, or None if it does not apply.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from tests.sequences.effects import Arguments, Effect
from tests.sequences.model import Books, Job, Schedule, Service, World

Edit = Callable[[Books | None, str, str], Books | None]
"""Its arguments are the file, the target and a new release."""

_NEW_NAMES: Final = {
    "billing": "invoices",
    "invoices": "billing",
    "export": "archive",
    "archive": "export",
}
_JOBS: Final = {
    "billing": Job("billing", "", schedule=Schedule.RARE),
    "export": Job("export", ""),
    "sync": Job("sync", "", retries=2, follows_cache=False),
    "prepare": Job("prepare", "", runs_at_boot=True, follows_cache=False),
}


def create(file: Books | None, target: str, release: str) -> Books | None:
    roles = [target] if target else ["billing", "export"]
    jobs = {role: replace(_JOBS[role], release=release) for role in roles}
    return None if file else Books(release, jobs)


def keep(file: Books | None, target: str, release: str) -> Books | None:
    return file


def change_cache(file: Books | None, target: str, release: str) -> Books | None:
    return file and replace(file, cache=release)


def add_job(file: Books | None, target: str, release: str) -> Books | None:
    if not file or target in file.jobs:
        return None
    return replace(file, jobs={**file.jobs, target: replace(_JOBS[target], release=release)})


def remove_job(file: Books | None, target: str, release: str) -> Books | None:
    if not file or target not in file.jobs:
        return None
    return replace(file, jobs={role: job for role, job in file.jobs.items() if role != target})


def _job_edit(change: Callable[[Job, str], Job | None]) -> Edit:
    def edit(file: Books | None, target: str, release: str) -> Books | None:
        old = file.jobs.get(target) if file else None
        new = old and change(old, release)
        return replace(file, jobs={**file.jobs, target: new}) if new and new != old else None

    return edit


def set_schedule(schedule: Schedule | None) -> Edit:
    return _job_edit(
        lambda job, _: (
            None
            if job.schedule is schedule or job.is_stopped
            else replace(job, schedule=schedule, is_paused=False)
        )
    )


def set_paused(*, is_paused: bool) -> Edit:
    return _job_edit(lambda job, _: job.schedule and replace(job, is_paused=is_paused))


change_job: Final = _job_edit(lambda job, release: replace(job, release=release))
rename_job: Final = _job_edit(lambda job, _: replace(job, name=_NEW_NAMES[job.name]))
relink_job: Final = _job_edit(lambda job, _: replace(job, follows_cache=not job.follows_cache))


def deploy(world: World, args: Arguments) -> World | None:
    if not args.books:
        return None
    new = _apply(world, args.books, {})
    if world.books and world.books.file == new.books.file:
        return new
    is_known = not any(job.may_have_failed for job in world.jobs.values())
    return replace(new, previous_books=world.books if is_known else None)


def broken_deploy(world: World, args: Arguments) -> World | None:
    """Require a run that fails, and a release to return to."""
    if not deploy(world, args) or any(job.may_have_failed for job in world.jobs.values()):
        return None
    job = world.books.jobs.get(args.target)
    return None if job and job.had_schedule else replace(world, previous_books=None)


def roll_back(world: World, args: Arguments) -> World | None:
    if not world.previous_books:
        return None
    jobs = (*world.books.jobs.values(), *world.previous_books.jobs.values())
    if any(job.is_stopped for job in jobs):
        return None
    removed = {job.name: job for job in world.previous_books.jobs.values()}
    return replace(_apply(world, world.previous_books, removed), previous_books=world.books)


def run(world: World, args: Arguments) -> World | None:
    return _with_job(world, args.target, is_stopped=False)


def failing_run(world: World, args: Arguments) -> World | None:
    new = _with_job(world, args.target, is_stopped=False, may_have_failed=True)
    return new and replace(new, previous_books=None)


def await_run(world: World, args: Arguments) -> World | None:
    job = world.books and world.books.jobs.get(args.target)
    return world if job and job.is_due else None


def set_stopped(*, is_stopped: bool) -> Effect:
    def effect(world: World, args: Arguments) -> World | None:
        job = world.books and world.books.jobs.get(args.target)
        if not job or not job.schedule or job.is_stopped == is_stopped:
            return None
        return _with_job(world, args.target, is_stopped=is_stopped)

    return effect


def remove(world: World, args: Arguments) -> World | None:
    services = {name: service for name, service in world.services.items() if name != "cache"}
    return world.books and replace(world, services=services, books=None, previous_books=None)


def with_failures(world: World, names: set[str]) -> World:
    """Forget the target of a rollback, which passes over a release whose job has failed."""
    for role, job in world.books.jobs.items() if world.books else ():
        is_failed = job.name in names and not job.had_schedule
        world = _with_job(world, role, may_have_failed=is_failed)
        if is_failed:
            world = replace(world, previous_books=None)
    return world


def _with_job(world: World, role: str, **changes) -> World | None:
    if not world.books or role not in world.books.jobs:
        return None
    jobs = {**world.books.jobs, role: replace(world.books.jobs[role], **changes)}
    return replace(world, books=replace(world.books, jobs=jobs))


def _apply(world: World, file: Books, removed: Mapping[str, Job]) -> World:
    """Keep what the file does not set. A rollback also knows it for the `removed` jobs."""
    jobs = {}
    for role, job in file.jobs.items():
        old = world.jobs.get(job.name) or removed.get(job.name) or Job(job.name, "")
        jobs[role] = replace(
            job,
            had_schedule=old.had_schedule or bool(job.schedule),
            is_stopped=old.is_stopped,
            may_have_failed=old.may_have_failed,
        )
    services = {**world.services, "cache": Service(file.cache, 1)}
    return replace(world, services=services, books=Books(file.cache, jobs))
