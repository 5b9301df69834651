"""Each row of the release table. Release 1 has worked, 2 is the previous spec, and 3 is current."""

import pytest

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from tests.unit.manager.common.history.releases import spec, version_of
from tests.unit.manager.deployments.stacks import AFTER_MIGRATION, migration
from workers.manager.common.history import records
from workers.manager.orchestrators import new_task, versions

S, Update = api.TaskState, api.UpdateStatus
OWN, NEIGHBOR, UNREACHED = 7, 8, 9


def build_service(facts, version):
    result = spec(version=version, image="nginx" if "container" in facts else "host")
    if "migration" in facts:
        result.annotations.labels.update(AFTER_MIGRATION)
    if "job" in facts:
        result.replicated_job.total_completions = 1
        result.annotations.labels[labels.CRON] = "@daily"
    if version != 3:
        result.task.networks.extend(
            [api.NetworkAttachmentConfig(target="gone")] * ("network" in facts)
        )
        result.task.placement.constraints.extend(["node.id==b"] * ("elsewhere" in facts))
        if "port" in facts:
            result.endpoint.ports.add(target_port=80)
    return api.Service(id="web", spec=result, spec_version={"index": version})


def build_task(facts, version, slot, state=S.RUNNING):
    task = new_task.from_template(
        new_task.template(build_service(facts, version), None, 0),
        f"t{version}-{slot}",
        slot=slot,
        node_id="a",
    )
    task.status.state = state
    return task


async def build_situation(store, clock, purpose, facts):
    service, first = build_service(facts, 3), build_service(facts, 1)
    if "first" not in facts:
        service.previous_spec.CopyFrom(build_service(facts, 2).spec)
        service.previous_spec_version.index = 2
    if facts & {"paused", "canary", "rollback"}:
        service.update_status.state = (
            Update.ROLLBACK_PAUSED if "rollback" in facts else Update.PAUSED
        )
    if "canary" in facts:
        service.canary.spec_version.index = 3
        service.canary.slots.append(2 if "included" in facts else 1)
    if "deployed" in facts:
        service.deployed_scale.replicas = 1
    working = Revision(
        id="web-1", service_id="web", number=1, spec=first.spec, spec_version=first.spec_version
    )
    others = {
        "neighbor": build_task(facts, NEIGHBOR, 1, S.NEW),
        "unreached": build_task(facts, UNREACHED, 5),
        "stable": build_task(facts, 3, 6),
    }
    for name in facts & {"RESTART_ATTEMPT", "UPDATE"}:
        getattr(TaskLabel, name).write(others["neighbor"], 1)
    job = api.Service(id="job", spec=migration(1))
    await store_helpers.add(
        store,
        builders.node(id="a"),
        service,
        job,
        working,
        *(others[name] for name in facts & others.keys()),
    )
    await store.update(lambda tx: records.write(tx, "web", working=working))
    task, previous = build_task(facts, 3, 2, S.NEW), None
    task.status.timestamp.CopyFrom(times.timestamp(clock.now() + ("later" in facts)))
    task.node_id = "" if "unassigned" in facts else "a"
    if "hook" in facts:
        TaskLabel.FAILURE_HOOK.write(task, True)
    if purpose != "FILL":
        previous = build_task(
            facts,
            3 if "updated" in facts else 2 if "previous" in facts else OWN,
            2,
            S.REJECTED if "rejected" in facts else S.FAILED,
        )
        if "rebooted" in facts:
            previous.status.err = tasks.engine_lost_message(previous.id)
        if "skipped" in facts:
            TaskLabel.SKIPPED.write(previous, True)
    return versions.Situation(store.view(), service, task, versions.Purpose[purpose], previous)


@pytest.mark.parametrize(
    ("situation", "release", "reason"),
    [
        ("FILL", 3, "CURRENT"),
        ("RESTART", 3, "CURRENT"),
        ("RESTART previous", 3, "CURRENT"),
        ("RESTART previous rebooted", 2, "UNREACHED"),
        ("RESTART previous rebooted container", 2, "UNREACHED"),
        ("RESTART previous rebooted network", 3, "CURRENT"),
        ("RESTART rebooted", 3, "CURRENT"),
        ("UPDATE previous rebooted", 3, "CURRENT"),
        ("FILL migration", 1, "PENDING"),
        ("FILL migration paused", 1, "PENDING"),
        ("FILL migration elsewhere", 3, "CURRENT"),
        ("FILL migration elsewhere unassigned", 1, "PENDING"),
        ("FILL migration job hook", 3, "CURRENT"),
        ("RESTART migration", OWN, "PENDING"),
        ("RESTART migration rebooted", OWN, "PENDING"),
        ("RESTART migration job", 1, "PENDING"),
        ("RESTART migration rejected", 1, "PENDING"),
        ("RESTART migration updated", 3, "CURRENT"),
        ("UPDATE migration", OWN, "PENDING"),
        ("UPDATE migration rejected", 3, "CURRENT"),
        ("MOVE port", OWN, "MOVED"),
        ("MOVE migration", OWN, "MOVED"),
        ("MOVE updated", 3, "CURRENT"),
        ("TRANSFER", OWN, "MOVED"),
        ("TRANSFER network", 3, "CURRENT"),
        ("TRANSFER port", 3, "CURRENT"),
        ("FILL canary", 2, "CANARY"),
        ("RESTART canary", OWN, "CANARY"),
        ("FILL canary included", 3, "CURRENT"),
        ("RESTART canary included", 3, "CURRENT"),
        ("RESTART paused", OWN, "PAUSED"),
        ("RESTART paused container", 3, "CURRENT"),
        ("RESTART paused container deployed", OWN, "PAUSED"),
        ("RESTART paused rejected", 3, "CURRENT"),
        ("RESTART paused rejected skipped", OWN, "PAUSED"),
        ("RESTART paused job", 3, "CURRENT"),
        ("FILL paused", 2, "PAUSED"),
        ("FILL paused first", 3, "CURRENT"),
        ("FILL paused network", 3, "CURRENT"),
        ("FILL paused stable", 3, "CURRENT"),
        ("FILL rollback", 3, "CURRENT"),
        ("FILL paused unreached", UNREACHED, "PAUSED"),
        ("FILL paused unreached neighbor", NEIGHBOR, "PAUSED"),
        ("FILL paused unreached neighbor later", UNREACHED, "PAUSED"),
        ("FILL paused unreached neighbor UPDATE", UNREACHED, "PAUSED"),
        ("FILL paused unreached neighbor RESTART_ATTEMPT", UNREACHED, "PAUSED"),
    ],
)
async def test_release(situation, release, reason):
    (purpose, *words), clock = situation.split(), FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        case = await build_situation(store, clock, purpose, facts := set(words))
        assert versions.choose(case).reason.name == reason
        if purpose == "UPDATE":
            assert versions.is_kept(case.tx, case.service, case.previous) == (release == OWN)
        new_task.inherit(case)
    assert version_of(case.task.spec) == case.task.spec_version.index == release
    assert case.task.endpoint == build_task(facts, release, 2).endpoint
