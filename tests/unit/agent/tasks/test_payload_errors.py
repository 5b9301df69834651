"""Tests that template errors do not reveal secret data."""

import pytest

from swarmd import api
from tests.support.objects import builders
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.payloads import Payloads

SECRET_VALUE = "correct-horse"
GOLANG = api.Driver(name="golang")


@pytest.mark.parametrize("kind", ["secret", "config"])
@pytest.mark.parametrize(
    "template",
    [
        '{{ secret "another" }}',
        '{{ index (secret "key") "a" }}',
        '{{ (secret "key").Field }}',
        '{{ eq (secret "key") 1 }}',
        '{{ secret (secret "key") }}',
        "{{ correct-horse }}",
        "{{ unclosed correct-horse",
    ],
)
def test_error_names_the_object_but_not_its_contents(kind: str, template: str):
    key = builders.secret(data=SECRET_VALUE.encode())
    templated = getattr(builders, kind)(data=template.encode())
    templated.spec.templating.CopyFrom(GOLANG)
    spec = builders.container()
    spec.secrets.add(secret_id=key.id, file=api.FileTarget(name="key"))
    secrets = {key.id: key} | ({templated.id: templated} if kind == "secret" else {})
    configs = {templated.id: templated} if kind == "config" else {}
    task = builders.task(builders.service(container_spec=spec))
    payloads = Payloads(task, spec, api.Node(), Dependencies(secrets, configs))
    with pytest.raises(RejectedError) as caught:
        getattr(payloads, kind)(templated.id)
    message = str(caught.value)
    assert templated.spec.annotations.name in message
    assert not [word for word in ("correct", "horse") if word in message]
