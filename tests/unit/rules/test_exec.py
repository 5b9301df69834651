"""Exec requests and one-off tasks."""

import pytest

from swarmd import api
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import one_off
from swarmd.rules.runtime import exec_requests
from swarmd.rules.settings import options
from tests.support.objects import builders


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({}, "either a command or one path"),
        ({"command": ["ls"], "upload_path": "/a"}, "either a command or one path"),
        ({"command": [""]}, "name is empty"),
        ({"download_path": "/a", "terminal": {}}, "cannot have a terminal"),
        ({"command": ["ls"], "directory": "tmp"}, "must be an absolute path"),
        ({"command": ["ls"], "env": ["=secret"]}, 'variable "": use NAME=VALUE'),
        ({"command": ["ls", "a\0b"]}, "null byte"),
    ],
)
def test_invalid_request(fields, message):
    with pytest.raises(InvalidArgumentError, match=message):
        exec_requests.check(ExecRequest(**fields))


def test_one_off_task_keeps_the_context_but_gets_no_traffic():
    service = builders.service(name="web")
    spec = service.spec
    spec.annotations.labels.update({labels.STACK: "shop", labels.UMASK: "077"})
    spec.annotations.labels.update({labels.DEPENDS_ON: "db", "traefik.enable": "true"})
    spec.task.container.labels["traefik.enable"] = "true"
    spec.task.container.env.append("A=b")
    spec.task.networks.add(target="n1", aliases=["www"])
    spec.endpoint.ports.add(target_port=80)

    task = one_off.build(service)

    assert ("", service.id) == (task.service_id, one_off.service_id(task))
    assert {labels.STACK, labels.UMASK} == set(task.service_annotations.labels)
    assert 0o077 == options.of_task(task).umask
    assert ({}, ["A=b"]) == (dict(task.spec.container.labels), task.spec.container.env)
    assert [api.NetworkAttachmentConfig(target="n1")] == list(task.spec.networks)
    assert not task.HasField("endpoint")
