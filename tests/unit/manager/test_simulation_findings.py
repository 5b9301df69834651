"""Bugs that long simulation runs found, reduced to scenarios that do not depend on a seed."""

from functools import partial

from swarmd import api
from swarmd.rules import labels
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from tests.unit.manager.control_plane import ControlPlane, next_release, service
from workers.manager.orchestrators import dependency_labels, new_task
from workers.manager.orchestrators.replica_restarts import replacements


async def test_start_first_update_gives_an_unplaced_pinned_replica_one_task():
    async with ControlPlane() as plane:
        await plane.start_leader()
        db = service(labels={"swarmd.pin": "true"})
        db.spec.update.order = api.UpdateConfig.UpdateOrder.START_FIRST
        await plane.deploy(db)
        await plane.update(db, next_release)
        assert [task.spec.container.dir for task in plane.desired(db)] == ["/srv/v2"]


async def test_labels_are_copied_once_to_a_task_that_is_queued_twice():
    web = builders.service()
    task = new_task.from_template(new_task.template(web, None, 0), "task", slot=1)
    web.spec.annotations.labels[labels.DEPENDS_ON] = "db"
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, web, task)

        def copy_and_count_writes(tx, task_id):
            dependency_labels._copy_labels(tx, task_id)
            return len(tx.events)

        assert await store.batch([partial(copy_and_count_writes, task_id=task.id)] * 2) == [1, 1]


async def test_task_does_not_start_if_a_dependency_is_unmet_at_commit_time():
    db, web = builders.service("db"), builders.service("web", labels={labels.DEPENDS_ON: "db"})
    task = new_task.from_template(new_task.template(web, None, 0), "task", slot=1)
    task.desired_state = api.TaskState.READY
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, db, web, task)
        await store.update(partial(replacements.start_unless_held, task_id=task.id, now=0))
        assert store.view().tasks.get(task.id).desired_state == api.TaskState.READY
