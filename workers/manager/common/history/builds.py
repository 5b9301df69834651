"""Record the local build of each revision.

A task runs the recorded build. It takes the current tag if there is no record, or after a start or
restart by hand. Its node then reports the build, and `record` stores that. The record is a label of
the spec, but a service that has only ever had one build may have it in `Service.build` instead.
"""

import copy
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote
from swarmd.features import docker_objects
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.releases import _builds, canaries, revisions
from swarmd.rules.replicas.releases import has_release
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.history import recording, records, service_history, stack_history

_LABELS: Final = (labels.IMAGE_ID, labels.IMAGE_TAG, labels.REPLACED_IMAGES)
_MAX_TASKS: Final = 200  # bounds a transaction. The replacements of the others get the record.


def carry_over(spec: api.ServiceSpec, old: api.ServiceSpec) -> None:
    """Keep the record if a client omits it but replaces no task. Drop it if one names an image."""
    new_labels, old_labels = spec.annotations.labels, old.annotations.labels
    if labels.IMAGE_ID not in old_labels:
        return
    if labels.IMAGE_ID not in new_labels and spec.task == old.task:
        new_labels.update({key: old_labels[key] for key in _LABELS if key in old_labels})
    is_copied = all(
        new_labels.get(key) == old_labels.get(key) for key in (*_LABELS, labels.STACK_IMAGE)
    )
    if is_copied and spec.task.container.image != old.task.container.image:
        for key in _LABELS:
            new_labels.pop(key, None)


def note_restart(service: api.Service, old: api.ServiceSpec, note: RevisionNote) -> None:
    """Let the new tasks take the current tag, after a start, a restart or an unlabelled change."""
    spec = service.spec
    if not _builds.of_service(service) or _builds.of_spec(old) != _builds.of_spec(spec):
        return
    starts = stopping.is_stopped(old) and not stopping.is_stopped(spec)
    restarts = spec.task.force_update > old.task.force_update
    is_open = not _builds.of_spec(spec) and spec.task != old.task
    if (starts or restarts or is_open) and not (note.restored or services.is_job(service)):
        service.adoption.spec_version = service.spec_version.index
        service.adoption.origin.CopyFrom(note.origin)


def instruct(tx: ReadTx, service: api.Service, task: api.Task) -> None:
    """Set what the node needs to choose the build of a new task."""
    image = task.spec.container.image
    is_known = service.HasField("build") and _builds.is_same_tag(service.build.image, image)
    if is_known and not _builds.of_task(task):
        _builds.record(task.service_annotations, image, service.build.image_id)
    if not (build := _builds.of_task(task)):
        return
    is_adopting = _is_adopting(service) and task.spec_version == service.spec_version
    task.build_choice.takes_tag = is_adopting or services.is_job(service)
    # A restart of the stack adopts a build for its services, and leaves its jobs to take the tag.
    stack = stack_history.stack_of(service.spec) if task.build_choice.takes_tag else ""
    others = stack_history.list_services(tx, stack) if stack else []
    if runs.is_scheduled(service) and _builds.of_spec(service.spec):
        # Only a deployment runs the migration that another build may need.
        task.build_choice.takes_tag = not dependencies.awaited(others)
    users = {service.id, *(item.id for item in others if _builds.of_service(item) == build)}
    undone = {image_id for key in users for image_id in _undone(tx, key)}
    for deployment in tx.deployments.find() if stack else ():  # Its migration may have failed.
        unreached = (item for item in deployment.members if item.pending)
        undone.update(item.image_id for item in unreached if item.service_id in users)
    task.build_choice.undone[:] = sorted(undone - {"", build})


def _undone(tx: ReadTx, service_id: str) -> Iterator[str]:
    """Yield the builds that rollbacks have replaced since another change last set the build."""
    for earlier, later in reversed(list(pairwise(service_history.stored(tx, service_id)))):
        if later.note.cause in recording.ROLLBACKS:
            yield _builds.of_spec(earlier.spec)
        elif _builds.of_spec(earlier.spec) != _builds.of_spec(later.spec):
            return


def has_news(tx: ReadTx, service: api.Service) -> bool:
    """Return whether `record` would change anything."""
    if service.HasField("build") and _builds.of_spec(service.spec):
        return True
    if not (reports := _reports(tx, service)):
        return False
    has_ended = _is_adopting(service) and not services.update_in_progress(service)
    return has_ended or bool(_find_adopted(tx, service, reports))


def record(tx: WriteTx, service_id: str, now: float) -> None:
    """Store the build that a task has adopted. Replacing another one takes a revision."""
    if (old := tx.services.get(service_id)) is None or not has_news(tx, old):
        return
    service, image = tx.services.copy(service_id), old.spec.task.container.image
    if service.HasField("build") and _builds.of_spec(service.spec):  # A client has set the label.
        _add_labels(tx, service, current="")
        tx.services.update(service)
        return
    service.ClearField("adoption")
    build = _find_adopted(tx, old, _reports(tx, old))
    _update_tasks(tx, old, build)
    history = service_history.stored(tx, service_id)
    has_labels = any(_builds.of_spec(item.spec) for item in history)
    if build and not has_labels and (services.is_job(old) or not _builds.of_service(old)):
        service.build.image, service.build.image_id = image, build
    elif build and not _builds.of_spec(old.spec) and (has_labels or _is_untried(old, history)):
        _add_labels(tx, service, current=build)
    elif build:
        _add_labels(tx, service, current=_builds.of_service(old))
        replaced = copy.deepcopy(service)
        _builds.record(service.spec.annotations, image, build)
        origin = old.adoption.origin if _is_adopting(old) else api.Service.Origin(author="swarmd")
        note = RevisionNote(cause=RevisionNote.UPDATE, time=times.timestamp(now), origin=origin)
        recording.record_update(tx, replaced, service, note)
    tx.services.update(service)


def _is_untried(service: api.Service, history: list[Revision]) -> bool:
    """Return whether the update that takes the tag has made the current revision."""
    is_new = bool(history) and history[-1].spec_version == service.spec_version
    return is_new and _is_adopting(service)


def _update_tasks(tx: WriteTx, service: api.Service, build: str) -> None:
    for task in _current_tasks(tx, service)[:_MAX_TASKS]:
        changed, reported = tx.tasks.copy(task.id), task.status.build.image_id
        if build and reported in ("", build):
            _builds.record(changed.service_annotations, task.spec.container.image, build)
        if task.build_choice.takes_tag and not services.is_job(service):
            changed.build_choice.takes_tag = not (build or reported)
        if changed != task:
            tx.tasks.update(changed)


def _add_labels(tx: WriteTx, service: api.Service, *, current: str) -> None:
    """Label the current revision with this build, and the earlier ones with `Service.build`."""

    def label(spec: api.ServiceSpec, is_current: bool) -> None:
        image = spec.task.container.image
        is_known = _builds.is_same_tag(service.build.image, image)
        build = current if is_current else service.build.image_id if is_known else ""
        if build and not _builds.of_spec(spec):
            _builds.record(spec.annotations, image, build)

    history = service_history.read(tx, service)
    if service.HasField("previous_spec"):
        label(service.previous_spec, revisions.is_same(service.previous_spec, service.spec))
    label(service.spec, is_current=True)
    for old in history:
        is_stored = tx.revisions.get(old.id) is not None
        new = tx.revisions.copy(old.id) if is_stored else copy.deepcopy(old)
        label(new.spec, old is history[-1])
        if new != old and records.is_recorded(tx, old):
            proof = tx.records.copy(service.id)
            proof.working_digest = revisions.digest(new.spec)
            tx.records.update(proof)
        if new != old and is_stored:
            tx.revisions.update(new)
    service.ClearField("build")


def _is_adopting(service: api.Service) -> bool:
    is_current = service.adoption.spec_version == service.spec_version.index
    return service.HasField("adoption") and is_current and not services.rolling_back(service)


def _current_tasks(tx: ReadTx, service: api.Service) -> list[api.Task]:
    return [
        task
        for task in tx.tasks.find(by.service(service.id))
        if task.spec.force_update == service.spec.task.force_update
        and has_release(task, service.spec)
        and _builds.of_task(task) in ("", _builds.of_service(service))
        and (tasks.is_wanted_job(task) or task.spec_version == service.spec_version)
    ]


def _reports(tx: ReadTx, service: api.Service) -> list[api.Task]:
    if not _builds.is_movable(service.spec.task.container.image):
        return []
    own = tx.tasks.find(by.service(service.id))
    others = {task.status.build.image_id for task in own} - {"", _builds.of_service(service)}
    if not (others or _is_adopting(service)):  # This saves comparing each task with the spec.
        return []
    return [task for task in _current_tasks(tx, service) if task.status.build.image_id]


def _find_adopted(tx: ReadTx, service: api.Service, reports: list[api.Task]) -> str:
    """Return the build that should be recorded instead of the present one, or ""."""
    recorded, newest = _builds.of_service(service), max(reports, key=tasks.created).status.build
    if not recorded or (services.is_job(service) and not _builds.of_spec(service.spec)):
        return "" if newest.image_id == recorded else newest.image_id
    if services.is_job(service) or canaries.is_active(service):
        return ""
    # A node that lacks the recorded build may always have had a build of its own.
    own = tx.tasks.find(by.service(service.id))
    known = {task.status.build.image_id for task in own if not task.build_choice.takes_tag}
    is_adopting = _is_adopting(service)
    # Without a restart, only a container from before builds were recorded can have another build.
    for task in reports if is_adopting else filter(tasks.is_wanted, reports):
        report = task.status.build
        is_new = is_adopting and report.image_id not in known
        if report.image_id != recorded and (is_new or not report.lacks_recorded):
            return report.image_id
    return ""


def describe_choice(service: api.Service, current: list[api.Task], *, is_restored: bool) -> str:
    """Return a warning if a task does not run the build that its command has asked for, or ""."""
    name, image = service.spec.annotations.name, service.spec.task.container.image
    for report in (task.status.build for task in current if tasks.is_wanted(task)):
        build = docker_objects.short_id(report.image_id)
        if report.skips_tag:
            return (
                f"{name} keeps build {build}, because the one that {image} names has been rolled"
                " back or has not passed its migration: deploy that again, or build another"
            )
        if report.lacks_recorded and is_restored:
            return f"{name} runs build {build} of {image}: its node lacks the restored one"
    return ""
