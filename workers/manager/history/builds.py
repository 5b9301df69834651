"""Record the local build of each revision.

A task runs the build that its spec has recorded. It takes the current tag if there is no record, or
after a start or restart by hand. Its node then reports the build, and `record` stores that.
"""

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from swarmd import api, docker_objects
from swarmd.api import labels, services, tasks, times
from swarmd.api.lifecycle import stopping
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.api.releases import _builds, canaries, revisions
from swarmd.api.replicas.releases import has_release
from swarmd.api.settings import kinds
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.history import recording, records, service_history, stack_history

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
    """Let the tasks of a spec that has just been started or restarted take the current tag."""
    if not (build := _builds.of_spec(old)) or build != _builds.of_spec(service.spec):
        return
    starts = stopping.is_stopped(old) and not stopping.is_stopped(service.spec)
    restarts = service.spec.task.force_update > old.task.force_update
    if (starts or restarts) and not (note.restored or services.is_job(service)):
        service.adoption.spec_version = service.spec_version.index
        service.adoption.origin.CopyFrom(note.origin)


def instruct(tx: ReadTx, service: api.Service, task: api.Task) -> None:
    """Set what the node needs to choose the build of a new task."""
    if not (build := _builds.of_task(task)):
        return
    is_adopting = _is_adopting(service) and task.spec_version == service.spec_version
    task.build_choice.takes_tag = is_adopting or services.is_job(service)
    # A restart of the stack adopts a build for its services, and leaves its jobs to take the tag.
    stack = stack_history.stack_of(service.spec) if task.build_choice.takes_tag else ""
    others = stack_history.list_services(tx, stack) if stack else []
    users = {service.id, *(item.id for item in others if _builds.of_spec(item.spec) == build)}
    undone = {image_id for key in users for image_id in _undone(tx, key)}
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
    if not (reports := _reports(tx, service)):
        return False
    has_ended = _is_adopting(service) and not services.update_in_progress(service)
    return has_ended or bool(_find_adopted(tx, service, reports))


def record(tx: WriteTx, service_id: str, now: float) -> None:
    """Store the build that a task has adopted. It adds a revision if it replaces another."""
    if (old := tx.services.get(service_id)) is None or not has_news(tx, old):
        return
    service, image = tx.services.copy(service_id), old.spec.task.container.image
    service.ClearField("adoption")
    build = _find_adopted(tx, old, _reports(tx, old))
    for task in _current_tasks(tx, old)[:_MAX_TASKS]:
        changed = tx.tasks.copy(task.id)
        if build and task.status.build.image_id in ("", build):
            _builds.record(changed.service_annotations, image, build)
        if task.build_choice.takes_tag and not services.is_job(old):
            changed.build_choice.takes_tag = not (build or task.status.build.image_id)
        if changed != task:
            tx.tasks.update(changed)
    if build and _builds.of_spec(old.spec):
        _builds.record(service.spec.annotations, image, build)
        origin = old.adoption.origin if _is_adopting(old) else api.Service.Origin(author="swarmd")
        note = RevisionNote(cause=RevisionNote.UPDATE, time=times.timestamp(now), origin=origin)
        recording.record_update(tx, old, service, note)
    elif build:
        _complete_revision(tx, service, build)
    tx.services.update(service)


def _complete_revision(tx: WriteTx, service: api.Service, build: str) -> None:
    """Add the first record to every copy of the current revision."""
    current, image = service_history.read(tx, service)[-1], service.spec.task.container.image
    is_recorded = records.is_recorded(tx, current)
    if service.HasField("previous_spec") and revisions.is_same(service.previous_spec, service.spec):
        _builds.record(service.previous_spec.annotations, image, build)
    _builds.record(service.spec.annotations, image, build)
    if tx.revisions.get(current.id):
        stored = tx.revisions.copy(current.id)
        _builds.record(stored.spec.annotations, image, build)
        tx.revisions.update(stored)
    if is_recorded:
        proof = tx.records.copy(service.id)
        proof.working_digest = revisions.digest(service_history.read(tx, service)[-1].spec)
        tx.records.update(proof)


def _is_adopting(service: api.Service) -> bool:
    is_current = service.adoption.spec_version == service.spec_version.index
    return service.HasField("adoption") and is_current and not services.rolling_back(service)


def _current_tasks(tx: ReadTx, service: api.Service) -> list[api.Task]:
    return [
        task
        for task in tx.tasks.find(by.service(service.id))
        if task.spec.force_update == service.spec.task.force_update
        and has_release(task, service.spec)
        and (tasks.is_wanted_job(task) or task.spec_version == service.spec_version)
    ]


def _reports(tx: ReadTx, service: api.Service) -> list[api.Task]:
    if not _builds.is_movable(service.spec.task.container.image):
        return []
    own = tx.tasks.find(by.service(service.id))
    others = {task.status.build.image_id for task in own} - {"", _builds.of_spec(service.spec)}
    if not (others or _is_adopting(service)):  # This saves comparing each task with the spec.
        return []
    return [task for task in _current_tasks(tx, service) if task.status.build.image_id]


def _find_adopted(tx: ReadTx, service: api.Service, reports: list[api.Task]) -> str:
    """Return the build that should be recorded instead of the present one, or ""."""
    if not (recorded := _builds.of_spec(service.spec)):
        return max(reports, key=tasks.created).status.build.image_id
    if services.is_job(service) or canaries.is_active(service):
        return ""
    # A node that lacks the recorded build may always have had a build of its own.
    own = tx.tasks.find(by.service(service.id))
    known = {task.status.build.image_id for task in own if not task.build_choice.takes_tag}
    is_adopting = _is_adopting(service)
    # Without a restart, only a container that 0.7.0 has restarted can have another build.
    for task in reports if is_adopting else filter(tasks.is_wanted, reports):
        report = task.status.build
        is_new = is_adopting and report.image_id not in known
        if report.image_id != recorded and (is_new or not report.lacks_recorded):
            return report.image_id
    return ""


def needs_id(tx: ReadTx, service: api.Service) -> bool:
    """Return whether an agent before 0.8.0 runs the service, and would start the tag's build."""
    node_ids = {task.node_id for task in tx.tasks.find(by.service(service.id))}
    return not all(
        kinds.reads(node, "task.build") for node in filter(None, map(tx.nodes.get, node_ids))
    )


def describe_choice(service: api.Service, current: list[api.Task], *, is_restored: bool) -> str:
    """Return a warning if a task does not run the build that its command has asked for, or ""."""
    name, image = service.spec.annotations.name, service.spec.task.container.image
    for report in (task.status.build for task in current if tasks.is_wanted(task)):
        build = docker_objects.short_id(report.image_id)
        if report.skips_tag:
            return (
                f"{name} keeps build {build}, because a rollback has undone the one that {image}"
                " names: deploy that again, or build another"
            )
        if report.lacks_recorded and is_restored:
            return f"{name} runs build {build} of {image}: its node lacks the restored one"
    return ""
