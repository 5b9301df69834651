"""Creation of tasks from a service."""

from swarmd import api
from swarmd.store import Created, MemoryBackend, Select, Store, Updated
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.manager.orchestrators import new_task

State = api.TaskState


def build_task(service, cluster=None, **location):
    return new_task.from_template(new_task.template(service, cluster, 17.5), "id", **location)


def test_task_copies_service_fields():
    web = builders.service("web", labels={"tier": "front"})
    web.spec.endpoint.ports.add(target_port=80)
    task = build_task(web, slot=3)
    assert ("id", web.id, 3, "") == (task.id, task.service_id, task.slot, task.node_id)
    assert web.spec.annotations == task.service_annotations
    assert web.spec.task == task.spec
    assert web.spec_version == task.spec_version
    assert web.spec.endpoint == task.endpoint.spec
    assert State.RUNNING == task.desired_state
    assert (
        api.TaskStatus(
            state=State.NEW, message="created", timestamp={"seconds": 17, "nanos": 500_000_000}
        )
        == task.status
    )
    assert not task.HasField("job_iteration")
    assert not task.HasField("annotations")


def test_task_always_has_endpoint():
    task = build_task(builders.service())
    assert task.HasField("endpoint")
    assert not task.endpoint.HasField("spec")


def test_job_task_has_iteration_and_desired_state_complete():
    job = builders.service()
    job.spec.replicated_job.total_completions = 1
    job.job_status.job_iteration.index = 4
    task = build_task(job)
    assert State.COMPLETE == task.desired_state
    assert 4 == task.job_iteration.index


def test_service_log_driver_overrides_cluster_default():
    cluster = builders.cluster()
    cluster.spec.task_defaults.log_driver.name = "syslog"
    web = builders.service()
    assert "syslog" == build_task(web, cluster).log_driver.name
    web.spec.task.log_driver.name = "none"
    assert "none" == build_task(web, cluster).log_driver.name
    assert not build_task(builders.service(), builders.cluster()).HasField("log_driver")


def test_from_template_does_not_modify_template():
    template = new_task.template(builders.service(), None, 0)
    before = template.SerializeToString()
    new_task.from_template(template, "id", slot=1).spec.container.image = "other"
    assert before == template.SerializeToString()


async def creation_events(service: api.Service) -> list[tuple[str, int, int]]:
    """Create a task and return the (action, state, version) of each resulting event."""
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store.update(lambda tx: tx.services.create(service))
        template = new_task.template(service, None, 17.5)
        async with store.watch(Select(api.Task)) as watcher:
            await store.update(lambda tx: new_task.create(tx, template, "task", slot=1))
            return [
                (type(event).__name__, event.object.status.state, event.object.meta.version.index)
                for event in await watcher.next()
                if isinstance(event, Created | Updated)
            ]


async def test_task_without_allocation_becomes_pending_in_same_transaction() -> None:
    assert [("Created", State.NEW, 2), ("Updated", State.PENDING, 2)] == await creation_events(
        builders.service()
    )


async def test_task_with_ports_waits_for_the_allocator() -> None:
    service = builders.service()
    service.spec.endpoint.ports.add(target_port=80)
    assert [("Created", State.NEW, 2)] == await creation_events(service)
