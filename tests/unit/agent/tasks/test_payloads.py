"""Tests for expanding secret and config templates."""

import pytest

from swarmd import api
from tests.support.objects import builders
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.payloads import Payloads

KEY = builders.secret("key", data=b"hush")
PLAIN = builders.config("plain", data=b"{{.Service.Name}}")


def make_template(text: bytes, language: str = "golang") -> api.Config:
    config = builders.config("filled", data=text)
    config.spec.templating.name = language
    return config


def render(config: api.Config) -> bytes:
    spec = builders.container(
        env=["A=1"],
        secrets=[{"secret_id": KEY.id, "file": {"name": "key.txt"}}],
        configs=[{"config_id": PLAIN.id, "file": {"name": "plain.txt"}}],
    )
    task = builders.task(service=builders.service(name="web", container_spec=spec))
    dependencies = Dependencies({KEY.id: KEY}, {item.id: item for item in (config, PLAIN)})
    return Payloads(task, spec, api.Node(), dependencies).config(config.id)


def test_plain_data_is_unchanged() -> None:
    assert b"{{.Service.Name}}" == render(PLAIN)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (b"{{.Service.Name}}", b"web"),
        (b'{{env "A"}}{{env "B"}}', b"1"),
        (b'{{secret "key.txt"}}', b"hush"),
        (b'{{config "plain.txt"}}', b"{{.Service.Name}}"),
        (b"\xff{{.Service.Name}}\xfe", b"\xffweb\xfe"),
    ],
)
def test_template_is_expanded(text: bytes, expected: bytes) -> None:
    assert expected == render(make_template(text))


@pytest.mark.parametrize("text", [b'{{secret "other"}}', b'{{config "other"}}', b"{{.Nothing}}"])
def test_invalid_template_is_rejected(text: bytes) -> None:
    with pytest.raises(RejectedError, match="configs: filled: "):
        render(make_template(text))


def test_error_does_not_leak_secret_data() -> None:
    with pytest.raises(RejectedError) as caught:
        render(make_template(b'{{index (secret "key.txt") 99}}'))
    assert "hush" not in str(caught.value)


def test_unknown_template_driver_is_rejected() -> None:
    with pytest.raises(RejectedError, match="unknown template driver 'jinja'"):
        render(make_template(b"x", language="jinja"))
