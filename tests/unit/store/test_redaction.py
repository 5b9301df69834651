"""Tests for redacting sensitive fields."""

from typing import Any

import pytest

from swarmd import api
from swarmd.store.redaction import redact
from tests.support import builders

SECRET = b"s3cr3t"
TEXT = SECRET.decode()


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
        builders.secret(data=SECRET),
        builders.config(data=SECRET),
        service,
        builders.task(service),
        builders.volume(volume_info=info),
    ]


@pytest.mark.parametrize(
    "obj", make_sensitive_objects(), ids=lambda obj: type(obj).__name__.lower()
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
