"""Tests for redacting sensitive fields."""

from typing import Any

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.journal_pb2 import JournalPage
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.store.redaction import redact
from tests.support.objects import builders

SECRET = b"s3cr3t"
TEXT = SECRET.decode()
URL = f"https://u:{TEXT}@example.com/a?sig={TEXT}"
ERROR = f"task: unhealthy container: {TEXT}"


def container() -> api.ContainerSpec:
    return builders.container(
        env=[f"TOKEN={TEXT}", "EMPTY"],
        pull_options=api.ContainerSpec.PullOptions(registry_auth=TEXT),
    )


def make_sensitive_objects() -> list[Any]:
    service = builders.service(container_spec=container())
    service.previous_spec.CopyFrom(service.spec)
    keys = [api.EncryptionKey(key=SECRET)]
    tokens = api.JoinTokens(worker=TEXT, manager=TEXT)
    cluster = builders.cluster(
        root_ca=api.RootCA(ca_key=SECRET, join_tokens=tokens),
        network_bootstrap_keys=keys,
        unlock_keys=keys,
    )
    cluster.spec.ca_config.signing_ca_key = SECRET
    info = api.VolumeInfo(volume_context={"password": TEXT})
    return [
        cluster,
        Revision(spec={"annotations": {"labels": {"swarmd.artifact": URL}}}),
        Deployment(cause=f"cannot fetch {URL}", failures=[{"message": ERROR}]),
        JournalPage(entries=[{"why": ERROR}]),
        Breaker(reason=f"no READY=1; last status: {TEXT}"),
        api.Task(status={"err": ERROR}, service_annotations={"labels": {"a": URL}}),
        api.Task(status={"err": f'expanding env "A={TEXT}": unclosed action'}),
        api.Task(spec={"log_driver": {"options": {"splunk-token": TEXT}}}),
        api.Task(spec={"container": {"env": [f"A={TEXT}"], "args": [f"-p{TEXT}"]}}),
        builders.secret(data=SECRET),
        builders.config(data=SECRET),
        service,
        builders.task(service),
        builders.volume(volume_info=info),
    ]


@pytest.mark.parametrize(
    "obj",
    make_sensitive_objects(),
    ids=[f"{type(obj).__name__}-{n}" for n, obj in enumerate(make_sensitive_objects())],
)
def test_secrets_are_removed_without_modifying_original(obj: Any) -> None:
    before = obj.SerializeToString()
    assert SECRET in before
    assert SECRET not in redact(obj).SerializeToString()
    assert before == obj.SerializeToString()


def test_other_fields_are_kept() -> None:
    service = builders.service("web", container_spec=container())
    redacted = redact(service)
    assert "web" == redacted.spec.annotations.name
    assert ["TOKEN=REDACTED", "EMPTY=REDACTED"] == list(redacted.spec.task.container.env)
    node = builders.node()
    assert redact(node) is node
