"""Rollbacks keep rotated secrets, or name the superseded ones that they restore."""

import hashlib

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import GetSecretMatchRequest
from swarmd.errors import FailedPreconditionError
from swarmd.rules import labels
from swarmd.rules.releases import reports, revisions
from swarmd.store.redaction import redact
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, migration, release, report, with_secret
from workers.manager.common.history import secret_rotation


async def create(plane, name, data, extra=None):
    annotations = {"name": name, "labels": {labels.STACK: "shop"} | (extra or {})}
    request = api.CreateSecretRequest(spec={"annotations": annotations, "data": data})
    return (await plane.control.CreateSecret(request, client())).secret


@pytest.fixture
async def key(plane):
    secret = await create(plane, "key", b"one")
    for version in (1, 2):
        await plane.run(with_secret(member("web", version), secret))
    return secret


async def rotate(plane, data=b"two"):
    return await plane.run(action=Deployment.UPDATE_SECRET, subject="key", data=data)


def live(plane):
    (task,) = plane.running(plane.service())
    return *plane.versions(), task.spec.container.secrets[0].secret_name


async def compare(plane, rotation, data):
    digest = hashlib.sha256(data).digest()
    request = GetSecretMatchRequest(secret_id=rotation.created_id, sha256=digest)
    response = await plane.api.GetSecretMatch(request, client())
    return response.superseded, response.retired


async def test_rollback_names_the_passwords_in_variables(plane):
    for version in (1, 2):
        spec = member("web", version)
        variables = "DB=postgres://app:N@db/app API_KEY=N SAME_KEY=1 SITE=https://a.example:80/N@"
        spec.task.container.env.extend(variables.replace("N", str(version)).split())
        await plane.run(spec)
    rollback = await plane.run(action=Deployment.ROLLBACK)
    assert [text.split(",")[0].split()[-1] for text in rollback.warnings] == ["API_KEY", "DB"]


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("command", ["stack", "stack --to", "service", "service --to"])
async def test_rollback_restores_the_release_with_the_current_secret(
    plane, key, command, is_removed
):
    rotation = await rotate(plane)
    if is_removed:
        await plane.control.RemoveSecret(api.RemoveSecretRequest(secret_id=key.id), client())
    if command == "service --to":
        await plane.restore(1)
    elif command == "service":
        target = (await plane.history()).rollback
        assert not target.is_previous
        await plane.restore(target.number)
    else:
        rollback = await plane.run(action=Deployment.ROLLBACK, revision=int("--to" in command))
        assert "web keeps secret key.2" in rollback.warnings[0]
    assert (1, "key.2") == live(plane)
    assert (True, True) == await compare(plane, rotation, b"one")
    assert (False, False) == await compare(plane, rotation, b"three")


async def test_rollback_of_a_deployed_secret_keeps_the_release(plane, key):
    second = await create(plane, "key.2", b"two", {labels.VERSION_OF: "key"})
    spec = with_secret(member("web", 2), second)
    spec.task.container.secrets[0].secret_name = "key.2"
    await plane.run(spec)
    with pytest.raises(
        FailedPreconditionError, match=r"only changed a secret.*file, and deploy again$"
    ):
        await plane.run(action=Deployment.ROLLBACK)
    assert "set the secret's old value again" in (await plane.history()).rollback.refusal
    assert (2, "key.2") == live(plane)
    await plane.run(action=Deployment.ROLLBACK, revision=1)
    assert (1, "key.2") == live(plane)


async def test_rollback_of_a_deployed_secret_fails_without_an_earlier_release(plane):
    await plane.run(with_secret(member("web", 1), await create(plane, "key", b"one")))
    second = await create(plane, "key.2", b"two", {labels.VERSION_OF: "key"})
    spec = with_secret(member("web", 1), second)
    spec.task.container.secrets[0].secret_name = "key.2"
    await plane.run(spec)
    with pytest.raises(FailedPreconditionError, match=r"only changed a secret.*deploy again$"):
        await plane.run(action=Deployment.ROLLBACK)
    assert (1, "key.2") == live(plane)


async def test_only_dockers_rollback_of_a_service_undoes_a_rotation(plane):
    await plane.run(with_secret(member("web", 1), await create(plane, "key", b"one")))
    await rotate(plane)
    assert "only replaced a secret" in (await plane.history()).rollback.refusal
    await plane.roll_back()
    await plane.wait(10)
    assert live(plane) == (1, "key")


async def test_rollback_of_a_failed_rotation_names_the_old_secret(plane, key):
    plane.behaviour = lambda task: (
        State.RUNNING if task.spec.container.secrets[0].secret_id == key.id else State.FAILED
    )
    rotation = await rotate(plane)
    (secret,) = (await plane.history()).rollback.spec.task.container.secrets
    assert secret.secret_name == "key"
    rollback = await plane.run(action=Deployment.ROLLBACK)
    assert (2, "key") == live(plane)
    assert "web uses secret key, which is superseded by key.2" in rollback.warnings[0]
    assert (True, False) == await compare(plane, rotation, b"one")


@pytest.mark.parametrize(
    ("name", "scope"), [("key.2", "stack"), ("key.2", "service"), ("b", "stack")]
)
async def test_automatic_rollback_names_the_old_secret(plane, key, name, scope):
    later = await create(plane, name, b"two", {labels.VERSION_OF: "key"} if name != "b" else {})
    action = "ROLLBACK" if scope == "service" else "PAUSE"
    spec = with_secret(member("web", 3, update={"failure_action": action}), later)
    spec.task.container.secrets[0].secret_name = name
    plane.broken.add(("web", 3))
    deployment = await plane.run(spec, rollback_on_failure=scope == "stack")
    assert (2, "key") == live(plane)
    assert f"superseded by {name}" in deployment.warnings[0]


async def test_deliberate_returns_are_named(plane, key):
    await rotate(plane)
    assert "from secret key.2 to key" in revisions.rollback_warnings(plane.service())[0]
    assert "value of a superseded version" in (await rotate(plane, b"one")).warnings[0]


def shop(version, secret):
    job, web = release(version, replicas=1)
    return job, with_secret(web, secret)


@pytest.mark.parametrize("failure", ["migration", "drops the secret"])
async def test_rotation_is_refused_until_a_failed_release_is_rolled_back(plane, key, failure):
    await plane.run(*shop(2, key))
    plane.broken.add(("migrate", 3))
    specs = release(3, replicas=1) if failure == "drops the secret" else shop(3, key)
    await plane.run(*specs)
    with pytest.raises(FailedPreconditionError, match="`swarmd rollback shop`"):
        await rotate(plane)
    await plane.run(action=Deployment.ROLLBACK)
    await rotate(plane)
    assert (2, "key.2") == live(plane)


async def test_rotation_after_a_timeout_keeps_the_release(plane, key):
    await plane.run(*shop(2, key))
    plane.slow.add(("migrate", 3))
    await plane.run(*shop(3, key), timeout_seconds=6)
    await plane.report(*plane.running(plane.service("migrate")), State.COMPLETE)
    await rotate(plane)
    assert (2, "key.2") == live(plane)


@pytest.mark.parametrize("is_first", [True, False], ids=["first deployment", "only the secret"])
async def test_rotation_can_repair_a_failed_deployment(plane, is_first):
    bad = await create(plane, "key", b"one")
    if not is_first:
        await plane.run(with_secret(member("web", 1), bad))
        bad = await create(plane, "key.2", b"bad", {labels.VERSION_OF: "key"})
    plane.behaviour = lambda task: (
        State.FAILED if task.spec.container.secrets[0].secret_id == bad.id else State.RUNNING
    )
    spec = with_secret(member("web", 1), bad)
    spec.task.container.secrets[0].secret_name = bad.spec.annotations.name
    assert Deployment.FAILED == (await plane.run(spec)).state
    assert Deployment.SUCCEEDED == (await rotate(plane)).state
    assert (1, "key.2" if is_first else "key.3") == live(plane)


async def test_rotation_can_complete_a_failed_rotation_of_another_secret(plane, key):
    spec, cert = with_secret(member("web", 2), key), await create(plane, "cert", b"one")
    file = {"name": "cert", "uid": "0", "gid": "0"}
    spec.task.container.secrets.add(secret_id=cert.id, secret_name="cert", file=file)
    await plane.run(spec)
    plane.broken.add(("web", 2))
    failed = await plane.run(action=Deployment.UPDATE_SECRET, subject="cert", data=b"two")
    plane.broken.clear()
    assert (Deployment.FAILED, Deployment.SUCCEEDED) == (failed.state, (await rotate(plane)).state)


async def test_rotation_is_refused_if_a_schedule_would_keep_the_old_secret(plane, key):
    await plane.run(migration(1), with_secret(report(1), key))
    plane.broken.add(("migrate", 1))
    again = migration(1)
    again.task.force_update = 1
    await plane.run(again, with_secret(report(1), key))
    with pytest.raises(FailedPreconditionError, match="`swarmctl service run migrate`"):
        await rotate(plane)


async def test_rotation_that_fails_its_migration_names_the_secret_that_stays(plane, key):
    await plane.run(*(with_secret(spec, key) for spec in (*release(2), report(2))))
    plane.broken.add(("migrate", 2))
    warnings = "".join((await rotate(plane)).warnings)
    for name in ("web", "report"):
        assert f"{name} keeps secret key, which is superseded by key.2" in warnings
    assert "superseded by key.2" in reports.describe_pause(plane.service(), plane.service())


async def test_retired_values_are_salted_and_redacted(plane, key):
    for _ in range(2):
        await rotate(plane, b"one")
    (history,) = plane.store.view().stack_histories.find()
    assert 2 == len({mark[-32:] for mark in history.retired_secrets})
    assert not redact(history).retired_secrets


async def test_only_the_latest_retired_values_are_remembered(plane, key, monkeypatch):
    monkeypatch.setattr(secret_rotation, "_MAX_RETIRED", 1)
    await rotate(plane)
    rotation = await rotate(plane, b"three")
    assert (True, False) == await compare(plane, rotation, b"one")
    assert (True, True) == await compare(plane, rotation, b"two")
