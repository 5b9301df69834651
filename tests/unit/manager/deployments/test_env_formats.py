"""When a service starts to expand `${NAME}` in a secret, and when it keeps its values."""

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import kinds
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, with_secret

DATA = b"A=hush\nB=${A}\nC='${A}'\nD=${UNSET}"


def web(secret, version=1):
    spec = member("web", version, {"swarmd.secret-env-file": "app"})
    target = secret_env.target("app")
    spec.task.container.secrets.add(secret_id=secret.id, secret_name="app", file=target)
    return spec


@pytest.fixture
async def app(plane):
    await plane.change(plane.node("a"), lambda node: kinds.describe(node.description))
    request = api.CreateSecretRequest(spec={"annotations": {"name": "app"}, "data": b"B=plain"})
    return (await plane.control.CreateSecret(request, client())).secret


async def overwrite(plane, secret, **fields):
    """Change a secret in place, which leaves its services as 0.5.0 would have stored them."""

    def change(tx):
        stored = tx.secrets.copy(secret.id)
        stored.spec.MergeFrom(api.SecretSpec(**fields))
        tx.secrets.update(stored)

    await plane.store.update(change)


async def rotate(plane, data, name="app"):
    return await plane.run(action=Deployment.UPDATE_SECRET, subject=name, data=data)


def value(plane):
    (task,) = plane.running(plane.service())
    spec = api.ServiceSpec(annotations=task.service_annotations, task=task.spec)
    secrets = plane.store.view().secrets
    return secret_env.known_variables(spec, lambda item: secrets.get(item.secret_id).spec)["B"]


async def test_deployment_expands_a_secret_that_was_stored_in_format_1(plane, app):
    await plane.run(web(app))
    await overwrite(plane, app, data=DATA)
    assert "${A}" == value(plane)

    (warning,) = (await plane.run(web(app, 2))).warnings
    assert "which changes B;" in warning
    assert "hush" == value(plane)
    again = await plane.run(web(app, 2))
    assert ([], Deployment.NONE) == (again.warnings, again.members[0].change)
    await plane.run(action=Deployment.ROLLBACK)
    assert "${A}" == value(plane)


async def test_rotation_of_another_secret_keeps_the_values(plane, app):
    await plane.run(with_secret(web(app), await plane.add_secret("key")))
    await overwrite(plane, app, data=DATA)
    await rotate(plane, b"two", "key")
    assert "${A}" == value(plane)


async def test_rollback_keeps_a_rotated_secret_with_its_format(plane, app):
    for version in (1, 2):
        await plane.run(web(app, version))
    assert "which changes B;" in (await rotate(plane, DATA)).warnings[0]
    await plane.run(action=Deployment.ROLLBACK)
    assert (1, "hush") == (*plane.versions(), value(plane))


async def test_rotation_repairs_a_failed_expansion(plane, app):
    await plane.run(web(app))
    plane.behaviour = lambda task: (
        State.FAILED if secret_env.expands(task.spec.container.secrets[0]) else State.RUNNING
    )
    await overwrite(plane, app, data=DATA)
    assert Deployment.FAILED == (await plane.run(web(app))).state
    await rotate(plane, b"B='${A}'")
    assert "${A}" == value(plane)


async def test_file_that_cannot_be_expanded_is_refused(plane, app):
    await plane.run(web(app))
    with pytest.raises(InvalidArgumentError, match="secret app, line 18: a variable cannot exceed"):
        await rotate(plane, b"A=x\n" + b"A=${A}${A}\n" * 40)


async def test_template_is_named_instead_of_its_variables(plane, app):
    await plane.run(web(app))
    await overwrite(plane, app, templating={"name": "golang"})
    assert "can change any of its variables" in (await plane.run(web(app))).warnings[0]
