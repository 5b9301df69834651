"""The revisions of a single service."""

import dataclasses

import pytest

from swarmd import api
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules import defaults, labels
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import revisions
from swarmd.security.identity import UnixAccount
from swarmd.store.redaction import redact
from tests.support.objects import builders
from tests.unit.manager.common.history.releases import client, spec, version_of
from tests.unit.manager.control_plane import State
from workers.manager.control.service_writes import get_origin
from workers.manager.features.old_versions import MIN_AGE_SECONDS, find_unused


async def numbers(plane):
    return [revision.number for revision in (await plane.history()).revisions]


def restarted(service_spec):
    service_spec.task.force_update += 1
    return service_spec


def with_secret(service_spec, secret):
    service_spec.task.container.secrets.add(
        secret_id=secret.id, secret_name=secret.spec.annotations.name, file={"name": "key"}
    )
    return service_spec


async def test_first_revision_is_stored_with_the_first_change(plane):
    await plane.apply(spec(stack="shop"), client("alice"))
    tx = plane.store.view()
    assert (0, 0) == (len(tx.revisions), len(tx.stack_histories))
    (derived,) = (await plane.history()).revisions
    await plane.wait(30)
    await plane.apply(spec(version=2, stack="shop"), client("bob"))
    first, second = (await plane.history()).revisions
    assert (derived.note, derived.spec) == (first.note, first.spec)
    assert (RevisionNote.CREATE, "alice on a") == (first.note.cause, first.note.origin.author)
    assert ("bob on a", ["dir"]) == (second.note.origin.author, second.changes)
    assert 30 == second.note.time.seconds - first.note.time.seconds


@pytest.mark.parametrize(
    ("caller", "author"),
    [
        ({"user": "root"}, "alice on a"),
        ({"user": "group-member"}, "group-member on a"),
        ({"user": "ci", "account": UnixAccount("ci")}, "ci on a"),
    ],
)
async def test_only_root_and_the_nodes_user_can_name_another_author(plane, caller, author):
    context = client("alice")
    context.caller = dataclasses.replace(context.caller, **caller)
    assert author == get_origin(plane.store.view(), context).author


async def test_operational_changes_create_no_revision(plane):
    await plane.apply(spec())
    for changed in (
        spec(replicas=3),
        restarted(spec(replicas=3)),
        stopping.stopped(spec(replicas=3)),
        defaults.interpolate(spec()),
    ):
        await plane.apply(changed)
    (only,) = (await plane.history()).revisions
    assert (1, RevisionNote.CREATE) == (only.number, only.note.cause)
    assert 0 == len(plane.store.view().revisions)


async def test_last_ten_revisions_are_kept_until_the_service_is_removed(plane):
    for version in range(1, 14):
        await plane.apply(spec(version=version))
    # The current revision has yet to prove that it works, so it has displaced none.
    assert list(range(3, 14)) == await numbers(plane)
    assert 11 == len(plane.store.view().revisions)
    with pytest.raises(
        InvalidArgumentError, match="no revision 2: its history has revisions 3 to 13"
    ):
        await plane.restore(2)
    await plane.remove("web")
    assert 0 == len(plane.store.view().revisions)


async def test_restore_keeps_the_replica_count_after_a_restart(plane):
    for changed in (spec(), spec(version=2), restarted(spec(version=2, replicas=2))):
        await plane.apply(changed)
        await plane.wait(10)
    assert "only undoes a restart" in revisions.rollback_warnings(plane.service())[0]
    assert await plane.restore(1)
    assert [1, 1] == plane.versions()
    assert api.UpdateStatus.UpdateState.ROLLBACK_COMPLETED == plane.service().update_status.state
    note = (await plane.history()).revisions[-1].note
    assert (RevisionNote.ROLLBACK, 1) == (note.cause, note.restored)
    assert [] == revisions.rollback_warnings(plane.service())
    assert not await plane.restore(1)


async def test_restore_keeps_the_tasks_that_a_failed_update_did_not_reach(plane):
    await plane.apply(spec(replicas=3))
    untouched = {task.id for task in plane.running(plane.service())[1:]}
    plane.behaviour = lambda task: State.FAILED if version_of(task.spec) == 2 else State.RUNNING
    broken = spec(version=2, replicas=3)
    broken.annotations.labels[labels.UMASK] = "077"  # this increments the restart counter
    await plane.apply(broken)
    await plane.restore(1)
    assert [1, 1, 1] == plane.versions()
    assert untouched < {task.id for task in plane.running(plane.service())}


async def test_stopped_service_stays_stopped_and_keeps_its_previous_spec(plane):
    for changed in (spec(replicas=2), spec(version=2, replicas=2)):
        await plane.apply(changed)
    await plane.apply(stopping.stopped(plane.service().spec))
    await plane.roll_back()
    assert stopping.stopped(spec(replicas=2)) == plane.service().spec
    await plane.restore(2)
    assert stopping.stopped(spec(version=2, replicas=2)) == plane.service().spec
    assert [] == plane.versions()


async def test_automatic_rollback_is_a_revision(plane):
    await plane.apply(spec())
    plane.behaviour = lambda task: State.FAILED if version_of(task.spec) == 2 else State.RUNNING
    await plane.apply(spec(version=2, update={"failure_action": "ROLLBACK", "parallelism": 1}))
    await plane.wait(10)
    last = (await plane.history()).revisions[-1]
    assert (3, RevisionNote.AUTOMATIC_ROLLBACK, 1) == (
        last.number,
        last.note.cause,
        last.note.restored,
    )


async def test_secret_versions_of_retained_revisions_are_not_collected(plane):
    family = {labels.VERSION_OF: "key"}
    secrets = [builders.secret(f"key.{number}", labels=family) for number in range(2, 6)]
    await plane.create(*secrets)
    for secret in secrets[1:]:
        await plane.apply(with_secret(spec(), secret))
        await plane.wait(10)
    later = plane.clock.now() + 2 * MIN_AGE_SECONDS
    assert [secrets[0].id] == [old.id for old in find_unused(plane.store.view(), "secret", later)]


async def test_removing_a_secret_is_allowed_and_blocks_its_revisions(plane):
    secret = builders.secret("leaked")
    await plane.create(secret)
    await plane.apply(with_secret(spec(), secret))
    await plane.apply(spec(version=2))
    await plane.control.RemoveSecret(api.RemoveSecretRequest(secret_id=secret.id), None)
    assert {1: "secret leaked was removed"} == (await plane.history()).problems
    with pytest.raises(FailedPreconditionError, match="revision 1 of service web: secret leaked"):
        await plane.restore(1)


async def test_rollback_to_a_spec_with_a_removed_secret_changes_nothing(plane):
    secret = builders.secret("leaked")
    await plane.create(secret)
    await plane.apply(with_secret(spec(), secret))
    await plane.apply(spec(version=2))
    await plane.control.RemoveSecret(api.RemoveSecretRequest(secret_id=secret.id), None)
    [service] = plane.store.view().services.find()
    request = api.UpdateServiceRequest(
        service_id=service.id,
        service_version=service.meta.version,
        spec=service.spec,
        rollback=api.UpdateServiceRequest.Rollback.PREVIOUS,
    )
    with pytest.raises(FailedPreconditionError, match="roll back service web: secret not found"):
        await plane.control.UpdateService(request, None)
    assert [service] == plane.store.view().services.find()


async def test_update_of_a_very_large_service_succeeds(plane):
    for version in (1, 2, 3):
        large = spec(version=version, replicas=0, image="app")
        large.annotations.labels["data"] = "x" * 450_000
        await plane.apply(large)
    assert 3 == version_of((await plane.history()).revisions[-1].spec.task)


async def test_store_dumps_hide_the_environment_of_revisions(plane):
    private = spec()
    private.task.container.env.append("PASSWORD=hunter2")
    await plane.apply(private)
    await plane.apply(spec(version=2))
    stored = plane.store.view().revisions.find()
    assert "hunter2" in str(stored)
    assert "hunter2" not in str([redact(revision) for revision in stored])
