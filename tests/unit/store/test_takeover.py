"""Tests for adapting a restored backup to a single manager."""

from typing import Any

import pytest

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.node_loss_pb2 import Lease
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.ctl.commands.service.flags.service_mode import set_mode
from swarmd.errors import CorruptStateError
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.jobs import due_times, runs, schedules
from swarmd.store import Row, Snapshot
from swarmd.store.takeover import VERSION_GAP, Host, Takeover, take_over
from tests.support.objects import builders, job_runs
from workers.manager.orchestrators.replica_restarts import restart_policy

NOW = 1_800_000_000.0
MANAGER, WORKER = api.NodeRole.MANAGER, api.NodeRole.WORKER
KINDS = {
    Deployment: "deployment",
    api.Cluster: "cluster",
    api.Node: "node",
    api.Task: "task",
    api.Secret: "secret",
    api.Service: "service",
    Lease: "lease",
    Revision: "revision",
}
State = api.TaskState


def make_snapshot(*objects: Any) -> Snapshot:
    rows = []
    for version, obj in enumerate(objects, 1):
        obj.meta.version.index = version
        rows.append(Row(KINDS[type(obj)], obj.id, version, obj.SerializeToString()))
    return Snapshot(len(rows), rows)


def manager(name: str, *, leader: bool = False, **fields: Any) -> api.Node:
    status = api.ManagerStatus(leader=leader, addr=f"{name}:4242")
    return builders.node(name, role=MANAGER, manager_status=status, **fields)


def restore(*objects: Any) -> Takeover:
    return take_over(make_snapshot(*objects), "own", NOW, "the file")


def get_objects(takeover: Takeover, kind: type) -> dict[str, Any]:
    rows = [row for row in takeover.store.rows if row.kind == KINDS[kind]]
    return {row.id: kind.FromString(row.data) for row in rows}


def test_this_host_is_the_only_manager() -> None:
    old, worker = manager("old", leader=True), builders.node()
    result = restore(builders.cluster(), old, worker)
    nodes = get_objects(result, api.Node)
    assert {"own", worker.id} == nodes.keys()
    assert ["own"] == [node.id for node in nodes.values() if node.role == MANAGER]
    assert [old.id] == [node.id for node in result.removed]


def test_former_managers_are_blacklisted_permanently() -> None:
    old = [manager("old1", leader=True), manager("old2")]
    result = restore(builders.cluster(), *old)
    (cluster,) = get_objects(result, api.Cluster).values()
    blacklist = cluster.blacklisted_certificates
    assert {node.id for node in old} == blacklist.keys()
    assert not any(entry.HasField("expiry") for entry in blacklist.values())
    assert cluster == result.cluster


def test_new_node_inherits_leader_labels_and_availability() -> None:
    drain = api.NodeSpec.Availability.DRAIN
    leader = manager("old2", leader=True, labels={"disk": "ssd"}, availability=drain)
    result = restore(builders.cluster(), manager("old1", labels={"disk": "hdd"}), leader)
    assert {"disk": "ssd"} == dict(result.node.spec.annotations.labels)
    assert drain == result.node.spec.availability


def test_only_running_tasks_of_former_managers_are_orphaned() -> None:
    old, worker = manager("old"), builders.node()
    lost = builders.task(state=State.RUNNING, node_id=old.id)
    finished = builders.task(state=State.FAILED, node_id=old.id)
    kept = builders.task(state=State.RUNNING, node_id=worker.id)
    result = restore(builders.cluster(), old, worker, lost, finished, kept)
    tasks = get_objects(result, api.Task)
    assert State.ORPHANED == tasks[lost.id].status.state
    assert (finished, kept) == (tasks[finished.id], tasks[kept.id])


def test_pending_promotion_is_cancelled() -> None:
    promoted = builders.node()
    promoted.spec.desired_role = MANAGER
    result = restore(builders.cluster(), manager("old"), promoted)
    assert WORKER == get_objects(result, api.Node)[promoted.id].spec.desired_role
    assert [promoted.id] == [node.id for node in result.demoted]


def test_store_version_jumps_ahead() -> None:
    secret = builders.secret()
    result = restore(builders.cluster(), manager("old"), secret)
    assert 3 + VERSION_GAP == result.store.version
    versions = {(row.kind, row.id): row.version for row in result.store.rows}
    assert 3 == versions["secret", secret.id]
    assert result.store.version == versions["node", "own"]
    for row in result.store.rows:
        obj = next(kind for kind, name in KINDS.items() if name == row.kind).FromString(row.data)
        assert row.version == obj.meta.version.index


def test_backup_without_cluster_is_rejected() -> None:
    with pytest.raises(CorruptStateError, match="the file contains no cluster"):
        restore(builders.node())


@pytest.mark.parametrize("known_by", ["node_id", "hostname"])
def test_new_node_prefers_the_labels_of_the_manager_that_it_was(known_by):
    own = manager("database")
    own.spec.annotations.labels["db"] = "true"
    snapshot = make_snapshot(builders.cluster(), manager("other", leader=True), own)
    host = Host(own.id, "other") if known_by == "node_id" else Host(hostname="database")

    result = take_over(snapshot, "own", NOW, "the file", host)

    assert {"db": "true"} == dict(result.node.spec.annotations.labels)


@pytest.mark.parametrize(
    ("is_same_host", "is_single_server", "is_started", "expected"),
    [
        (True, False, False, "own"),
        (False, True, True, "own"),
        (False, True, False, "old"),
        (False, False, True, "old"),
    ],
)
def test_new_node_gets_the_services_that_can_run_there(
    is_same_host, is_single_server, is_started, expected
):
    old = manager("old", leader=True)
    old.id = "old"
    service = builders.service("web")
    service.spec.task.placement.constraints.append("node.id==old")
    if is_started:
        service.spec.annotations.labels[labels.STARTED_BY] = "root:/srv"
    task = api.Task(id="task", service_id=service.id, spec=service.spec.task)
    revision = Revision(id="revision", service_id=service.id, spec=service.spec)
    nodes = [old] if is_single_server else [old, builders.node()]
    snapshot = make_snapshot(builders.cluster(), *nodes, service, task, revision)

    result = take_over(snapshot, "own", NOW, "the file", Host("old" if is_same_host else ""))

    specs = [
        get_objects(result, api.Service)[service.id].spec.task,
        get_objects(result, api.Task)["task"].spec,
        get_objects(result, Revision)["revision"].spec.task,
    ]
    assert [tasks.node_constraint(spec) for spec in specs] == [f"node.id=={expected}"] * 3


def test_only_the_leases_of_former_managers_are_released():
    old, worker = manager("old"), builders.node()
    leases = Lease(id="backup.0", node_id=old.id), Lease(id="queue.1", node_id=worker.id)

    result = restore(builders.cluster(), old, worker, *leases)

    assert {"queue.1"} == get_objects(result, Lease).keys()


HOUR = 3600.0


def make_job(schedule, *, last_run, mode="replicated_job", **options):
    job = builders.service("report", labels={labels.CRON: schedule} if schedule else {})
    job.spec.annotations.labels.update({f"{labels.CRON}.{k}": v for k, v in options.items()})
    set_mode(job.spec, mode.replace("_", "-"))
    job_runs.begin(job, last_run)
    return job


@pytest.mark.parametrize(
    ("schedule", "options", "next_run", "skipped"),
    [
        ("0 * * * *", {}, HOUR, ["report"]),
        ("0 * * * *", {"missed": "skip"}, HOUR, ["report"]),
        ("0 * * * *", {"overlap": "queue"}, HOUR, ["report"]),
        ("@every 2h", {}, HOUR, ["report"]),
        ("@every 7h", {}, 2 * HOUR, []),
        ("0 * * * *", {"paused": "true"}, None, []),
    ],
)
def test_runs_that_were_due_since_the_backup_are_skipped(schedule, options, next_run, skipped):
    job = make_job(schedule, last_run=NOW - 5 * HOUR, **options)
    job_runs.end(job, NOW - 5 * HOUR + 1)

    result = restore(builders.cluster(), manager("old"), job)

    restored = get_objects(result, api.Service)[job.id]
    due = due_times.next_at(restored, schedules.read(restored.spec), NOW + 1)
    assert (due and due - NOW, result.skipped) == (next_run, skipped)


@pytest.mark.parametrize("host", ["old", "worker"])
def test_run_that_was_active_in_the_backup_is_not_repeated(host):
    nodes = {"old": manager("old"), "worker": builders.node()}
    job = make_job("0 0 1 1 *", last_run=NOW - 60)
    task = builders.task(job, state=State.ASSIGNED, node_id=nodes[host].id)
    task.desired_state = State.COMPLETE

    result = restore(builders.cluster(), *nodes.values(), job, task)

    assert runs.is_idle(get_objects(result, api.Service)[job.id])
    assert not tasks.is_wanted_job(get_objects(result, api.Task)[task.id])
    assert result.skipped == ["report"]


def test_schedule_of_swarm_cronjob_continues_from_the_restore():
    schedule = {labels.CRONJOB: "true", "swarm.cronjob.schedule": "0 * * * *"}
    service = builders.service("report", replicas=0, labels=schedule)
    service.meta.updated_at.CopyFrom(times.timestamp(NOW - 10))

    result = restore(builders.cluster(), manager("old"), service)

    assert times.seconds(get_objects(result, api.Service)[service.id].meta.updated_at) == NOW
    assert result.skipped == ["report"]


@pytest.mark.parametrize("is_same_host", [True, False])
def test_global_job_is_done_only_on_the_host_that_has_run_it(is_same_host):
    old, job = manager("old"), make_job("", last_run=NOW - HOUR, mode="global_job")
    task = builders.task(job, state=State.COMPLETE, node_id=old.id)
    snapshot = make_snapshot(builders.cluster(), old, job, task)

    result = take_over(snapshot, "own", NOW, "the file", Host(old.id if is_same_host else ""))

    assert get_objects(result, api.Task)[task.id].node_id == ("own" if is_same_host else old.id)


@pytest.mark.parametrize("condition", [api.RestartPolicy.NONE, api.RestartPolicy.ANY])
def test_manual_script_that_was_running_is_not_repeated(condition):
    old, script = manager("old"), builders.service()
    identity = supervisor_programs.Identity("billing", "billing", "billing", 999, 999, 3, "")
    script.spec.annotations.labels[supervisor_programs.LABEL] = identity.encode()
    script.spec.task.restart.condition = condition
    task = builders.task(script, state=State.RUNNING, node_id=old.id)

    result = restore(builders.cluster(), old, script, task)

    ended = get_objects(result, api.Task)[task.id]
    assert restart_policy.should_restart(ended, [ended]) == (condition == api.RestartPolicy.ANY)
    assert result.skipped == []


def test_restart_that_was_waiting_in_the_backup_is_discarded():
    waiting = Deployment(id="restart", action=Deployment.RESTART, state=Deployment.RUNNING)
    result = restore(builders.cluster(), manager("old"), waiting)
    assert "restart" not in {row.id for row in result.store.rows}
